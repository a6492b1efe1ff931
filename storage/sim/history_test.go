package sim_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// TestHistories runs random request sequences (sim.History) from a single caller against a member. In half of
// the runs, the member has four groups.
func TestHistories(t *testing.T) {
	var total sim.Tally
	for i := range numHistories(40) {
		seed := seedOf(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			logReplayOnFailure(t, seed)
			var routes *route.Table
			if seed%4 >= 2 {
				routes = groupsTable(t)
			}
			target, err := newMember(newDisk(rand.New(rand.NewPCG(seed, 2))), nil, routes)
			require.NoError(t, err)
			defer func() { require.NoError(t, target.Close()) }()
			h := sim.NewHistory(seed, target)
			h.Generator.AllowDuplicateKeys = seed%2 == 1
			if routes != nil {
				h.Generator.Keys = nil
				for _, k := range groupsKeys {
					h.Generator.Keys = append(h.Generator.Keys, []byte(k))
				}
			}
			require.NoError(t, h.Run(500))
			require.NoError(t, target.failed())
			total.Add(h.Tally)
		})
	}
	t.Logf("%+v", total)
}

// TestConcurrentHistories runs concurrent callers against a member, and compares their responses with the model's. For
// half of the seeds, the member has four groups.
func TestConcurrentHistories(t *testing.T) {
	var total sim.Tally
	for i := range numHistories(40) {
		seed := seedOf(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			logReplayOnFailure(t, seed)
			var slow engine.Injector
			if seed%2 == 1 {
				slow = slowSyncInjector{}
			}
			var routes *route.Table
			if seed%4 >= 2 {
				routes = groupsTable(t)
			}
			target, err := newMember(newDisk(rand.New(rand.NewPCG(seed, 2))), slow, routes)
			require.NoError(t, err)
			defer func() { require.NoError(t, target.Close()) }()

			pool := newWorkerPool(seed, sim.NewRecorder(numWorkers), target, sim.NewModel())
			poller := newChangePoller(target)
			pool.start(150)
			pool.wg.Wait()
			require.NoError(t, poller.stop())

			model := sim.NewModel()
			require.NoError(t, (&sim.Replay{Model: model, Calls: pool.recorder.Calls()}).Run())
			require.NoError(t, sim.CheckEqual(target, model))
			require.NoError(t, target.failed())
			require.NoError(t, target.sink.check(model.History()))
			require.NoError(t, poller.check(model.History()))
			total.Add(tally(pool.recorder.Calls()))
			total.Changes += len(poller.reads)
		})
	}
	t.Logf("%+v", total)
}
