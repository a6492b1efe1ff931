package crash_test

import (
	"fmt"
	"io"
	"slices"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// sessionStats holds the session's totals for the summary at the end of the test.
type sessionStats struct {
	kills       int
	startKills  int            // kills before the server was ready
	killsByTask map[string]int // number of kills that interrupted a task, by task name
	verified    int            // number of restarts that were followed by a full verification
	replayed    int            // number of revisions that were read again after a restart
	hashes      int
	leases      int
	starts      []time.Duration
}

// report prints the summary of the session.
func (s *session) report(w io.Writer, counts checker.Counts) {
	violations, _ := s.Violations()
	starts := s.stats.starts
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	row := func(what, format string, args ...any) {
		fmt.Fprintf(table, "  %s\t%s\n", what, fmt.Sprintf(format, args...))
	}
	fmt.Fprintf(table, "kill -9 of %s, seed %d\n", target.Target, s.seed)
	row("kills", "%d under load, %d more during a start; verified after %d", s.stats.kills, s.stats.startKills, s.stats.verified)
	for _, task := range tasks {
		row("kills in a "+task.name, "%d", s.stats.killsByTask[task.name])
	}
	row("acknowledged writes", "%d found as they were acknowledged", counts.Acknowledged)
	row("unanswered requests", "%d applied, %d not", counts.Late, counts.Absent)
	row("revisions", "%d, %d left out at a kill", counts.Revisions, counts.Gaps)
	row("answers to reads", "%d correct", counts.Reads)
	row("events", "%d correct, in %d watches", counts.Events, len(s.ledger.watches))
	row("revisions read again", "%d", s.stats.replayed)
	row("compactions", "%d, the last at %d", len(s.ledger.compactions), s.ledger.compactedAtLeast())
	row("hashes", "%d the same as before", s.stats.hashes)
	row("leases", "%d requested, %d checked, %d expired", len(s.ledger.leases), s.stats.leases, counts.Expired)
	row("start-up", "median %v, worst %v, of %d", milliseconds(median(starts)), milliseconds(slices.Max(starts)), len(starts))
	row("violations", "%d", violations)
	_ = table.Flush() // Ignore errors: this is only the test's own output.
}

// reportViolations fails the test if there are violations. command is the command that repeats the test.
func (s *session) reportViolations(t *testing.T, command string) {
	t.Helper()
	n, lines := s.Violations()
	for _, line := range lines {
		t.Error(line)
	}
	if n > 0 {
		t.Errorf("%d violations. To repeat the load, though not its timing, run\n%s=%s %s=%d %s",
			n, server.TargetVariable, target.Target, seedVariable, s.seed, command)
	}
}

func milliseconds(d time.Duration) time.Duration { return d.Round(time.Millisecond) }

func median(all []time.Duration) time.Duration {
	sorted := slices.Sorted(slices.Values(all))
	return sorted[len(sorted)/2]
}
