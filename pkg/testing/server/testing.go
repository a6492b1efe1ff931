package server

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/testing/server/subprocess"
)

// IDPattern matches the ID of a member, a cluster or a lease in etcdctl's output. The length varies because etcdctl
// omits leading zeros.
var IDPattern = regexp.MustCompile(`\b[0-9a-f]{11,16}\b`)

// RunScript calls run for each command line of an etcdctl script, and joins the results. A line that begins with "<"
// is not a command, but standard input for the preceding one.
func RunScript(script string, run func(line, stdin string) string) string {
	var out strings.Builder
	var line, stdin string
	for next := range strings.SplitSeq(script+"\n", "\n") { // The extra "\n" makes the loop run the last command.
		if in, ok := strings.CutPrefix(next, "<"); ok {
			stdin += strings.TrimPrefix(in, " ") + "\n"
			continue
		}
		if line != "" {
			out.WriteString(run(line, stdin))
		}
		line = next
		stdin = ""
	}
	return out.String()
}

// RunTests is the body of a TestMain. It sets *target to the program under test, and returns the tests' exit code.
func RunTests(m *testing.M, target **Binary) int {
	binary, err := Resolve(context.Background())
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	*target = binary
	code := m.Run()
	if err := binary.Close(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return code
}

// Program returns the program under test; see [Resolve]. The Binary is closed when the test ends.
func Program(tb testing.TB) *Binary {
	tb.Helper()
	binary, err := Resolve(tb.Context())
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := binary.Close(); err != nil {
			tb.Error(err)
		}
	})
	return binary
}

// PebbledashOnly is like Program, but skips the test if the program is etcd.
func PebbledashOnly(tb testing.TB) *Binary {
	tb.Helper()
	binary := Program(tb)
	if binary.Target != Pebbledash {
		tb.Skip("applies only to Pebbledash")
	}
	return binary
}

// Peer is like [ResolvePeer], but fails the test if there is an error.
func Peer(tb testing.TB, name string) *Binary {
	tb.Helper()
	binary, err := ResolvePeer(tb.Context(), name)
	if err != nil {
		tb.Fatal(err)
	}
	return binary
}

// Run starts a member and kills it when the test ends. cfg.DataDir defaults to a fresh directory.
//
// A failed test prints the end of the member's log. `go test -artifacts` keeps the whole log.
func Run(tb testing.TB, cfg Config) *Server {
	tb.Helper()
	setTempPaths(tb, &cfg)
	s, err := Start(tb.Context(), cfg)
	if err != nil {
		tb.Fatal(err)
	}
	killOnCleanup(tb, s)
	return s
}

// RunCluster is like Run, but starts a cluster of n members.
func RunCluster(tb testing.TB, cfg Config, n int) Cluster {
	tb.Helper()
	c := PrepareCluster(tb, cfg, n)
	if err := c.Start(tb.Context()); err != nil {
		tb.Fatal(err)
	}
	return c
}

// PrepareCluster is like RunCluster, but starts no member.
func PrepareCluster(tb testing.TB, cfg Config, n int) Cluster {
	tb.Helper()
	setTempPaths(tb, &cfg)
	c, err := NewCluster(cfg, n)
	if err != nil {
		tb.Fatal(err)
	}
	for _, s := range c {
		killOnCleanup(tb, s)
	}
	return c
}

// RunProgram starts a program other than a cluster member. It appends the program's output to logPath, and kills the
// program when the test ends. The returned channel is closed when the program has exited.
func RunProgram(tb testing.TB, cmd *exec.Cmd, logPath string) <-chan struct{} {
	tb.Helper()
	p, err := subprocess.Start(cmd.Path, cmd, logPath)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := p.Kill(); err != nil {
			tb.Error(err)
		}
		if tb.Failed() {
			tb.Logf("end of the log %s:\n%s", logPath, subprocess.LogTail(logPath))
		}
	})
	return p.Exited
}

// setTempPaths sets cfg.DataDir and cfg.LogPath to paths in the test's temporary folders, unless they are already set.
func setTempPaths(tb testing.TB, cfg *Config) {
	tb.Helper()
	if cfg.DataDir == "" {
		cfg.DataDir = filepath.Join(tb.TempDir(), "data")
	}
	if cfg.LogPath != "" {
		return
	}
	f, err := os.CreateTemp(tb.ArtifactDir(), "server-*.log") // Give each member its own log file.
	if err != nil {
		tb.Fatal(err)
	}
	cfg.LogPath = f.Name()
	if err := f.Close(); err != nil {
		tb.Fatal(err)
	}
}

func killOnCleanup(tb testing.TB, s *Server) {
	tb.Helper()
	tb.Cleanup(func() { End(tb, s) })
}

// End kills s, if it is not nil, and shows the end of its log if the test has failed.
func End(tb testing.TB, s *Server) {
	tb.Helper()
	if s == nil || !s.HasStarted() {
		return
	}
	if err := s.Kill(); err != nil {
		tb.Error(err)
	}
	if tb.Failed() {
		tb.Logf("end of the log of %s:\n%s", s.cfg.Name, s.LogTail())
	}
}

// PreviousRelease returns the path of the last release's program, which is built from git. It skips a short test.
func PreviousRelease(tb testing.TB) string {
	tb.Helper()
	if testing.Short() {
		tb.Skip("may have to build the previous release")
	}
	return Peer(tb, "pebbledash-last").Path
}
