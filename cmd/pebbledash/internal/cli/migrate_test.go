package cli

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/serving"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

func TestMigrateTLSFlags(t *testing.T) {
	// The server has no services, so a command that reaches it fails with the code Unimplemented.
	l, err := ports.Listen()
	require.NoError(t, err)
	s := grpc.NewServer()
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	plain := "http://" + l.Addr().String()
	secure := "https://" + l.Addr().String()
	cert, key, _, err := serving.SelfSigned(t.TempDir(), nil, 1, clock.Real{}.Now())
	require.NoError(t, err)

	const (
		reached  = "unknown service"
		unpaired = "error: --to-cert and --to-key must be set together"
	)
	refusal := func(side string) string { return "error: --" + side + ": " + plain + " is not encrypted" }
	for _, c := range []struct {
		name, command string
		args          []string
		code          int
		err           string
	}{
		{"no certificates", "status", []string{"--to=" + plain}, exitFailed, reached},
		{"an address", "status", []string{"--to=" + l.Addr().String()}, exitFailed, reached},
		{"an address with a CA", "status", []string{"--to=" + l.Addr().String(), "--to-cacert=" + cert}, exitFailed, "does not use TLS"},
		{"a CA", "status", []string{"--to=" + plain, "--to-cacert=" + cert}, exitUsage, refusal("to")},
		{"a client certificate", "abort", []string{"--to=" + plain, "--to-cert=" + cert, "--to-key=" + key}, exitUsage, refusal("to")},
		{"a source with both schemes", "finish", []string{"--from=" + secure + "," + plain, "--from-cacert=" + cert}, exitUsage, refusal("from")},
		{"no key", "status", []string{"--to-cert=" + cert}, exitUsage, unpaired},
		{"only a key", "status", []string{"--to-key=" + key}, exitUsage, unpaired},
		{"no port", "status", []string{"--to=localhost"}, exitUsage, "neither HOST:PORT nor"},
		{"a password in a URL", "status", []string{"--to=http://root:secret@localhost:1"}, exitUsage, "use --to-user"},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, stderr := runMain(t, nil, append([]string{"migrate", c.command}, c.args...)...)
			require.Contains(t, stderr, c.err)
			require.NotContains(t, stderr, "secret")
			require.Equal(t, c.code, code)
		})
	}
}
