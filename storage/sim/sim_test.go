package sim_test

import (
	"flag"
	"strings"
	"testing"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
)

var (
	seedFlag   = flag.Uint64("seed", 0, "replay the history of this seed; 0 runs the default seeds")
	factorFlag = flag.Float64("factor", 1, "run this many times the usual number of histories")
)

// firstSeed is the first seed of this run.
var firstSeed = seeds.First()

// numHistories returns how many histories (random sequences of requests) a test runs. n is the test's default.
func numHistories(n int) int {
	switch {
	case *seedFlag != 0:
		return 1
	case testing.Short():
		n /= 10
	case invariants.Enabled:
		n /= 8 // The assertions make each run about eight times slower, mostly in Pebble.
	}
	return max(1, int(float64(n)**factorFlag))
}

// seedOf returns the seed for the i-th run of a randomised test.
func seedOf(i int) uint64 {
	if *seedFlag != 0 {
		return *seedFlag
	}
	return firstSeed + uint64(i)
}

// logReplayOnFailure registers a cleanup that prints how to rerun the test with this seed, if the test has failed.
func logReplayOnFailure(tb testing.TB, seed uint64) {
	tb.Helper()
	tb.Cleanup(func() {
		if tb.Failed() {
			name, _, _ := strings.Cut(tb.Name(), "/")
			tb.Logf("replay: go test ./storage/sim -run '%s' -seed %d", name, seed)
		}
	})
}
