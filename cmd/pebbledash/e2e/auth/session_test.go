package auth

import (
	"context"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestSession runs testdata/session.txt. The commands of the script:
//
//	etcdctl   runs etcdctl with the arguments on each input line. Lines that begin
//	          with "<" instead supply standard input to the preceding command
//	kill      kills the server and starts it again
func TestSession(t *testing.T) {
	if testing.Short() {
		t.Skip("builds etcdctl where it is not cached")
	}
	s := server.Run(t, server.Config{Binary: server.Program(t).Path, Args: []string{"--bcrypt-cost=4"}})
	ctl := server.Peer(t, "etcdctl")
	run := func(t *testing.T, line, stdin string) string {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		cmd := exec.CommandContext(ctx, ctl.Path, append([]string{"--endpoints=" + s.Endpoint()}, strings.Fields(line)...)...)
		cmd.Stdin = strings.NewReader(stdin)
		out, err := cmd.CombinedOutput()
		if err != nil {
			out = append(out, []byte(err.Error()+"\n")...)
		}
		text := strings.NewReplacer(s.Endpoint(), "<client>", s.PeerURL(), "<peer>").Replace(string(out))
		for _, m := range masks {
			text = m.what.ReplaceAllString(text, m.with)
		}
		return text
	}
	datadriven.RunTest(t, "testdata/session.txt", func(t *testing.T, d *datadriven.TestData) string {
		t.Helper()
		if d.Cmd == "kill" {
			require.NoError(t, s.Kill())
			require.NoError(t, s.Restart(t.Context()))
			return ""
		}
		require.Equal(t, "etcdctl", d.Cmd)
		return server.RunScript(d.Input, func(line, stdin string) string { return "$ " + line + "\n" + run(t, line, stdin) })
	})
}

// masks hide the output that differs from run to run.
var masks = []struct {
	what *regexp.Regexp
	with string
}{
	{regexp.MustCompile(`(?m)^\{"level":"warn".*\n`), ""}, // etcdctl's own warnings
	{regexp.MustCompile(`"(raft_term|cluster_id|member_id)":\d+`), `"$1":<number>`},
	{server.IDPattern, "<id>"},
	{regexp.MustCompile(`(?m) +$`), ""},
}
