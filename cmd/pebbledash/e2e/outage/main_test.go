package outage

import (
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"

	"google.golang.org/grpc/grpclog"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var (
	rounds   = flag.Int("rounds", 2, "number of rounds for each program; at most 1 with -short")
	programs = flag.String("programs", "today,upgraded", "comma-separated programs to run: today, released, upgraded")
)

func TestMain(m *testing.M) {
	flag.Parse()
	// Silence gRPC, which would log each killed member.
	grpclog.SetLoggerV2(grpclog.NewLoggerV2(io.Discard, io.Discard, io.Discard))
	os.Exit(m.Run())
}

// roundStats are the counters of one round, or of all rounds with one program.
type roundStats struct {
	rounds, failedRounds, kills       int
	acknowledged, lost                int
	majorityTimeouts, minorityLeaders int
	unexpectedExits                   int
}

func (s *roundStats) addRound(o *roundStats) {
	s.rounds++
	if o.lost+o.majorityTimeouts+o.minorityLeaders+o.unexpectedExits > 0 {
		s.failedRounds++
	}
	s.kills += o.kills
	s.acknowledged += o.acknowledged
	s.lost += o.lost
	s.majorityTimeouts += o.majorityTimeouts
	s.minorityLeaders += o.minorityLeaders
	s.unexpectedExits += o.unexpectedExits
}

// TestOutages runs the rounds; see doc.go.
func TestOutages(t *testing.T) {
	today := server.PebbledashOnly(t)
	n := *rounds
	if testing.Short() {
		n = min(n, 1)
	}
	all := map[string]*roundStats{}
	names := strings.Split(*programs, ",")
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			before, after := today.Path, today.Path
			if name != "today" {
				if testing.Short() {
					t.Skip("may have to build the released version")
				}
				before = server.Peer(t, "pebbledash-released-2").Path
			}
			switch name {
			case "today", "upgraded":
			case "released":
				after = before
			default:
				t.Fatalf("unknown program %q in -programs", name)
			}
			all[name] = &roundStats{}
			for seed := seeds.First(); n > all[name].rounds; seed++ {
				t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { all[name].addRound(runRound(t, before, after, seed)) })
				if t.Context().Err() != nil {
					break
				}
			}
		})
	}
	report(t.Output(), slices.DeleteFunc(names, func(name string) bool { return all[name] == nil }), all)
}

// report prints a summary with one line for each program.
func report(w io.Writer, names []string, all map[string]*roundStats) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(table, "program\trounds\tbad rounds\tkills\tacknowledged writes\tlost writes\tmajority without leader\tminority with leader\tunexpected exits\t")
	for _, name := range names {
		s := all[name]
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t\n", name, s.rounds, s.failedRounds, s.kills, s.acknowledged, s.lost,
			s.majorityTimeouts, s.minorityLeaders, s.unexpectedExits)
	}
	_ = table.Flush() // Ignore errors: this is only the test's own output.
}
