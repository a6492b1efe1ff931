package e2e

import (
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc/grpclog"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// target is the program under test. It is set once, before any test runs.
var target *server.Binary

// cases collects the outcomes of this run's cases.
var cases tally

func TestMain(m *testing.M) {
	flag.Parse()
	// Silence gRPC, which would log an error for each killed server.
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard))
	code := server.RunTests(m, &target)
	if target == nil {
		os.Exit(code)
	}
	cases.report(os.Stdout)
	if stale := staleSkips(); len(stale) > 0 && everythingRan() {
		fmt.Fprintf(os.Stdout, "skips_test.go has rows that name no case: %s\n", strings.Join(stale, ", "))
		code = 1
	}
	os.Exit(code)
}

// everythingRan reports whether this run includes all cases. Flags such as -run and -short exclude some.
func everythingRan() bool {
	for _, name := range []string{"test.run", "test.skip", "test.list"} {
		if f := flag.Lookup(name); f != nil && f.Value.String() != "" {
			return false
		}
	}
	return !testing.Short()
}

// tally counts the outcomes of cases. A case is a test or subtest that calls registerCase(t).
type tally struct {
	mu      sync.Mutex
	passed  int
	failed  map[string]bool
	skipped map[string]string // the reason for each skipped case, by name
}

func (c *tally) add(t *testing.T, reason string) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case t.Failed():
		c.fail(t.Name())
	case t.Skipped():
		if c.skipped == nil {
			c.skipped = map[string]string{}
		}
		c.skipped[t.Name()] = reason
	default:
		c.passed++
	}
}

// recordFailureOnCleanup records a failure of t in the summary, unless a failed subtest of t is already recorded.
func (c *tally) recordFailureOnCleanup(t *testing.T) {
	t.Helper()
	t.Cleanup(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		for name := range c.failed {
			if strings.HasPrefix(name, t.Name()+"/") {
				return
			}
		}
		if t.Failed() {
			c.fail(t.Name())
		}
	})
}

// fail notes a failure.
//
// REQUIRES: mu.
func (c *tally) fail(name string) {
	if c.failed == nil {
		c.failed = map[string]bool{}
	}
	c.failed[name] = true
}

// report prints the summary. `go test` shows the summary only with -v, or when run in this folder.
func (c *tally) report(w io.Writer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fmt.Fprintf(w, "conformance of %s (%s): %d cases passed, %d skipped, %d failed\n",
		target.Target, target.Path, c.passed, len(c.skipped), len(c.failed))
	for _, name := range slices.Sorted(maps.Keys(c.failed)) {
		fmt.Fprintf(w, "  FAILED  %s\n", name)
	}
	for _, name := range slices.Sorted(maps.Keys(c.skipped)) {
		fmt.Fprintf(w, "  skipped %s: %s\n", name, c.skipped[name])
	}
}

// registerCase counts the test as one case in the summary, and skips the test if skips_test.go lists it. Every case
// must call registerCase(t), directly or through a helper.
func registerCase(t *testing.T) {
	t.Helper()
	reason := "by the suite itself"
	t.Cleanup(func() { cases.add(t, reason) })
	if why, ok := skipReason(t.Name()); ok {
		reason = why
		t.Skip(why)
	}
}

// skipIfShort skips the test if -short is set.
func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("not in -short")
	}
}
