package cli

import (
	"strings"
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
	warning := func(side string) string {
		return "warning: the connection to " + plain + " is not encrypted, and ignores the certificates given for --" +
			side + "; use https://\n"
	}
	for _, c := range []struct {
		name, command string
		args          []string
		code          int
		warning, err  string
	}{
		{"no certificates", "status", nil, exitFailed, "", reached},
		{"a CA", "status", []string{"--to-cacert=" + cert}, exitFailed, warning("to"), reached},
		{"a client certificate", "abort", []string{"--to-cert=" + cert, "--to-key=" + key}, exitFailed, warning("to"), reached},
		{
			"a source with both schemes", "finish",
			[]string{"--from=" + secure + "," + plain, "--from-cacert=" + cert, "--work-dir=" + t.TempDir()},
			exitFailed, warning("from"), reached,
		},
		{"no key", "status", []string{"--to-cert=" + cert}, exitUsage, "", unpaired},
		{"only a key", "status", []string{"--to-key=" + key}, exitUsage, "", unpaired},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, stderr := runMain(t, nil, append([]string{"migrate", c.command, "--to=" + plain}, c.args...)...)
			require.Contains(t, stderr, c.err)
			before, _, _ := strings.Cut(stderr, "error: ")
			require.Equal(t, c.warning, before)
			require.Equal(t, c.code, code)
		})
	}
}
