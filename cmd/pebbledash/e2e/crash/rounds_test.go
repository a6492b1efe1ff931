package crash_test

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// The settings of TestOutages.
var (
	roundsFlag    = flag.Int("rounds", 2, "number of clusters for each program; at most 1 with -short")
	programsFlag  = flag.String("programs", "today,upgraded", "comma-separated programs to run: today, upgraded")
	membersFlag   = flag.Int("members", 3, "initial number of members: 1, 3 or 5")
	shortLogsFlag = flag.Bool("short-logs", false, "keep logs so short that a member needs a snapshot after a brief absence")
)

// maxExtraRounds limits the rounds that TestOutages adds until it has restarted a stale member.
const maxExtraRounds = 6

// outageCounts are the totals of one round, or of all rounds with one program.
type outageCounts struct {
	rounds, failedRounds int
	outages              int
	acknowledged         int // acknowledged writes that were found
	stale                int // restarted members whose state on disk lacked the last membership change
	unanswered           int // membership changes that a kill has interrupted
	leaderMoves          int // leader transfers under load
}

func (c *outageCounts) add(o outageCounts) {
	c.outages += o.outages
	c.acknowledged += o.acknowledged
	c.stale += o.stale
	c.unanswered += o.unanswered
	c.leaderMoves += o.leaderMoves
}

// TestOutages kills all members of clusters whose members change; see doc.go.
func TestOutages(t *testing.T) {
	rounds := *roundsFlag
	if testing.Short() {
		rounds = min(rounds, 1)
	}
	for program := range strings.SplitSeq(*programsFlag, ",") {
		t.Run(program, func(t *testing.T) {
			require.Contains(t, []string{"today", "upgraded"}, program, "unknown program in -programs")
			if program != "today" && target.Target != server.Pebbledash {
				t.Skip("does not apply to etcd")
			}
			first := target.Path
			if program != "today" {
				first = server.PreviousRelease(t)
			}
			needsStale := program == "today" && target.Target == server.Pebbledash && !*shortLogsFlag
			var total outageCounts
			isDone := func() bool {
				if needsStale && total.stale == 0 && total.failedRounds == 0 {
					return total.rounds >= rounds+maxExtraRounds
				}
				return total.rounds >= rounds
			}
			for seed := seeds.First(); !isDone(); seed++ {
				total.rounds++
				if !t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { total.add(runRound(t, program, first, seed, needsStale)) }) {
					total.failedRounds++
				}
			}
			t.Logf("%s: %+v", program, total)
			if needsStale && total.stale == 0 {
				t.Error("no member restarted with a membership change that was in its log, and not in its state")
			}
		})
	}
}

// runRound starts a cluster with the program at the path first, leads it through its outages, and checks all answers.
func runRound(t *testing.T, program, first string, seed uint64, countsStale bool) outageCounts {
	t.Helper()
	r := &round{
		session: newIdleSession(seed), cluster: startCluster(t, first, *membersFlag, *shortLogsFlag),
		initialSize: *membersFlag, nextProgram: target.Path, countsStale: countsStale,
	}
	r.ledger.clustered = true
	r.server = r.members[0]
	r.recordStart()
	r.begin(t)
	for _, sc := range scenariosOf(seed, program == "today") {
		if r.hasViolation() {
			break
		}
		if err := r.outage(t.Context(), sc); err != nil {
			r.Violation("%v", err)
		}
	}
	r.waitForLeases(t)
	r.counts.acknowledged = r.judge().Acknowledged
	r.reportViolations(t, fmt.Sprintf("go test ./cmd/pebbledash/e2e/crash -run TestOutages -count=1 -v -args -rounds=1 -programs=%s -members=%d -short-logs=%t",
		program, *membersFlag, *shortLogsFlag))
	return r.counts
}

// scenariosOf returns the scenarios of a round: two for today's program, and one for an upgrade.
func scenariosOf(seed uint64, isToday bool) []scenario {
	possible := slices.DeleteFunc(slices.Clone(scenarios), func(sc scenario) bool {
		return sc.minMembers > *membersFlag
	})
	at := func(i uint64) scenario { return possible[i%uint64(len(possible))] }
	n := seed - 1 // The first seed is 1.
	if isToday {
		return []scenario{at(2 * n), at(2*n + 1)}
	}
	return []scenario{at(n)}
}
