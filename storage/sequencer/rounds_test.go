package sequencer

import (
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// TestRoundsAreShort checks that a batch of multi-group requests ends once its changes reach maxRoundChangeBytes.
// Single-group requests must get their turn before the next batch.
func TestRoundsAreShort(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	before := r.counts.rounds.Load()
	r.gate.closed.Store(true)
	busy := r.async(put(keys[3], "busy"))
	r.await(func() bool { return r.gate.waiting.Load() > 0 })
	// Send five multi-group requests. The first starts alone, and the other four queue up behind it.
	value := strings.Repeat("x", maxRoundChangeBytes/len(keys)*3/4)
	wait := func(done func() bool) {
		for !done() {
			runtime.Gosched() // Do not use rig.awaitReleasingSyncs, which would unblock the raft log.
		}
	}
	multis := []chan answer{r.async(putInAllGroups(value))}
	wait(r.inRound)
	for i := range 4 {
		multis = append(multis, r.async(putInAllGroups(value)))
		wait(func() bool { return r.queued() == i+1 })
	}
	waiting := r.async(put(keys[3], "waiting"))
	wait(func() bool { return r.replicas[3].Queued() == 1 })
	r.gate.open()
	require.NoError(t, (<-busy).err)
	var last int64
	for _, c := range multis {
		a := <-c
		require.NoError(t, a.err)
		last = max(last, a.res.Revision)
	}
	a := <-waiting
	require.NoError(t, a.err)
	require.Less(t, a.res.Revision, last, "the single-group put waited for all rounds")
	require.EqualValues(t, 3, r.counts.rounds.Load()-before)
	require.EqualValues(t, len(multis), r.counts.calls.Load(), "a request that is queued again counts once")
}
