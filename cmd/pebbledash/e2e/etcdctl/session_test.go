package etcdctl

import (
	"bufio"
	"context"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// TestSession runs the script testdata/session.txt, which has these commands:
//
//	etcdctl   runs etcdctl once for each line of the input. A line that begins
//	          with "< " is instead passed to etcdctl's standard input.
//	watch     runs an etcdctl command line that never exits by itself, and
//	          stops it after lines=n lines of output.
//
// Output that differs from run to run (ids, sizes, addresses, times) is replaced with a placeholder in angle
// brackets, which names the kind of value.
func TestSession(t *testing.T) {
	if testing.Short() {
		t.Skip("builds etcdctl where it is not cached")
	}
	binary := server.Program(t)
	ctl := server.Peer(t, "etcdctl")
	s := server.Run(t, server.Config{Binary: binary.Path})
	run := func(t *testing.T, line, stdin string) string {
		t.Helper()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		args := append([]string{"--endpoints=" + s.Endpoint()}, strings.Fields(line)...)
		cmd := exec.CommandContext(ctx, ctl.Path, args...)
		cmd.Stdin = strings.NewReader(stdin)
		out, err := cmd.CombinedOutput()
		if err != nil {
			out = append(out, []byte(err.Error()+"\n")...)
		}
		return mask(string(out), s.Endpoint(), s.PeerURL())
	}
	watch := func(t *testing.T, line string, lines int) string {
		t.Helper()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		args := append([]string{"--endpoints=" + s.Endpoint()}, strings.Fields(line)...)
		cmd := exec.CommandContext(ctx, ctl.Path, args...)
		stdout, err := cmd.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, cmd.Start())
		var out strings.Builder
		for in := bufio.NewScanner(stdout); lines > 0 && in.Scan(); lines-- {
			out.WriteString(in.Text() + "\n")
		}
		cancel()
		_ = cmd.Wait() // The command was killed, so its error is expected.
		return mask(out.String(), s.Endpoint(), s.PeerURL())
	}
	datadriven.RunTest(t, "testdata/session.txt", func(t *testing.T, d *datadriven.TestData) string {
		t.Helper()
		if d.Cmd == "watch" {
			var lines int
			d.ScanArgs(t, "lines", &lines)
			return watch(t, d.Input, lines)
		}
		return server.RunScript(d.Input, func(line, stdin string) string { return run(t, line, stdin) })
	})
}

// masks hide the output that differs from run to run. They are applied in order.
var masks = []struct {
	what *regexp.Regexp
	with string
}{
	{regexp.MustCompile(`(?m)^\{"level":"warn".*\n`), ""}, // etcdctl's own warnings
	{regexp.MustCompile(`took = [^ \n]*`), "took = <time>"},
	{regexp.MustCompile(`"(raft_term|cluster_id|member_id)":\d+`), `"$1":<number>`},
	{regexp.MustCompile(`"(ClusterID|MemberID|Leader|DBSize|DBSizeInUse|RaftTerm|RaftIndex|RaftAppliedIndex)" : \d+`), `"$1" : <number>`},
	{server.IDPattern, "<id>"},
	{regexp.MustCompile(`took \d\S*`), "took <time>"},
}

func mask(out, endpoint, peer string) string {
	host := strings.TrimPrefix(endpoint, "http://")
	out = strings.NewReplacer(endpoint, "<client>", peer, "<peer>", host, "<client>").Replace(out)
	for _, m := range masks {
		out = m.what.ReplaceAllString(out, m.with)
	}
	return out
}
