package sim_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// crashesPerDataDir is the number of crashes that one data directory goes through in a test.
const crashesPerDataDir = 6

// TestCrashes cuts the power of a member at a random disk write, possibly during startup. It does so repeatedly on one
// data directory, under concurrent calls. After each restart:
//
//   - Every acknowledged change is present, at its original revision.
//   - Unacknowledged changes are complete and in order, or absent.
//   - With several groups, a missing unacknowledged change may leave a gap in the revisions.
func TestCrashes(t *testing.T) {
	var total sim.Tally
	for i := range numHistories(40) {
		seed := seedOf(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			logReplayOnFailure(t, seed)
			l := newCrashSeries(t, seed)
			for range crashesPerDataDir {
				l.crash()
			}
			total.Add(l.tally)
		})
	}
	t.Logf("%+v", total)
}

// TestFaults makes disk writes fail, once or permanently, under concurrent calls. The member must either keep its
// guarantees or stop. It must not acknowledge a change that it could not write.
func TestFaults(t *testing.T) {
	var total sim.Tally
	for i := range numHistories(40) {
		seed := seedOf(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			logReplayOnFailure(t, seed)
			l := newCrashSeries(t, seed)
			for range crashesPerDataDir {
				l.fault()
			}
			total.Add(l.tally)
		})
	}
	t.Logf("%+v", total)
}

// crashSeries follows one data directory through a series of crashes.
type crashSeries struct {
	tb   testing.TB
	rng  *rand.Rand
	disk disk
	// routes is nil for half of the seeds. Core is then the only group.
	routes *route.Table
	// model is the expected state on disk.
	model *sim.Model
	tally sim.Tally
}

func newCrashSeries(tb testing.TB, seed uint64) *crashSeries {
	tb.Helper()
	rng := rand.New(rand.NewPCG(seed, 3))
	l := &crashSeries{tb: tb, rng: rng, disk: newDisk(rng), model: sim.NewModel()}
	if seed%4 >= 2 {
		l.routes = groupsTable(tb)
	}
	return l
}

// pickFailingWrite picks the number of the write at which the disk fails. A low number makes it fail during the member's startup.
func (l *crashSeries) pickFailingWrite() int64 {
	switch l.rng.IntN(4) {
	case 0:
		return 1 + l.rng.Int64N(60)
	case 1:
		return 1 + l.rng.Int64N(500)
	default:
		return 1 + l.rng.Int64N(3000)
	}
}

// crash runs a member until the power fails, restarts it, and checks the recovered state.
func (l *crashSeries) crash() {
	l.tb.Helper()
	l.tally.Crashes++
	var left disk
	var from, to int64 // the power fails between these logical times
	recorder := sim.NewRecorder(numWorkers)
	chance := rand.New(rand.NewPCG(l.rng.Uint64(), 4)) // used by the goroutine whose write triggers the crash
	power := &outage{at: l.pickFailingWrite(), powerLost: make(chan struct{})}
	power.onPowerLoss = func() {
		from = recorder.Now()
		left = l.disk.afterCrash(chance)
		to = recorder.Now()
	}
	target, err := newMember(l.disk, power, l.routes)
	require.NoError(l.tb, err)
	require.NoError(l.tb, sim.CheckEqual(target, l.model))

	crew := newWorkerPool(l.rng.Uint64(), recorder, target, l.model)
	crew.start(150)
	select {
	case <-power.powerLost:
	case <-crew.done():
		power.fail()
	}
	crew.stop()
	calls := recorder.Calls()

	// The simulated crash only cloned the disk, and did not stop the member. So the member's state must reflect all
	// calls.
	whole := l.model.Clone()
	require.NoError(l.tb, (&sim.Replay{Model: whole, Calls: calls}).Run())
	require.NoError(l.tb, sim.CheckEqual(target, whole))
	require.NoError(l.tb, target.failed())
	require.NoError(l.tb, target.sink.check(whole.History()))
	require.NoError(l.tb, target.Close())

	l.disk = left
	l.recover(calls, from, to)
}

// recover opens a member on the crashed disk, and checks its state against the recorded calls. The power failed between
// the logical times crashBegin and crashEnd.
func (l *crashSeries) recover(calls []*sim.Call, crashBegin, crashEnd int64) {
	l.tb.Helper()
	l.tally.Add(tally(calls))
	target, err := newMember(l.disk, nil, l.routes)
	require.NoError(l.tb, err, "a start after a crash")
	defer func() { require.NoError(l.tb, target.Close()) }()
	// A call that ended before the crash must have taken effect. A call that began after the crash must have no effect.
	head := target.Revision()
	for _, c := range calls {
		if c.Unknown || c.Err != nil {
			continue
		}
		if c.End < crashBegin && c.Result.Revision > head {
			l.tb.Fatalf("this was answered before the crash, but the revision is %d after it:\n%s", head, c)
		}
	}
	l.checkCompaction(target, calls, crashBegin, crashEnd)

	unsure := func(lease int64) bool {
		return slices.ContainsFunc(calls, func(c *sim.Call) bool {
			return (c.End > crashBegin || c.Unknown) && leaseOf(c.Op) == lease
		})
	}
	again := &sim.Replay{Model: l.model, Calls: calls, UpTo: head, Compacted: target.Compacted(), EventsAt: eventsAtFunc(target)}
	if l.routes != nil {
		again.Crash = crashBegin
	}
	err = again.Run()
	if errors.Is(err, mvcc.ErrCompacted) {
		l.tb.Skip("a compaction has removed the events that identify a revision's writer")
	}
	require.NoError(l.tb, err)
	require.Equal(l.tb, head, l.model.Revision())
	require.NoError(l.tb, l.model.Adopt(target, unsure))
	require.NoError(l.tb, sim.CheckEqual(target, l.model))
	l.checkHash(target)
	require.NoError(l.tb, target.failed())
	require.NoError(l.tb, target.sink.check(l.model.History()))
}

// eventsAtFunc returns a function that reads the store's events at a revision. Use it as Replay.EventsAt.
func eventsAtFunc(target *memberTarget) func(int64) ([]*mvccpb.Event, error) {
	return func(revision int64) ([]*mvccpb.Event, error) {
		return target.Changes([]byte{0}, []byte{0}, revision, revision)
	}
}

func leaseOf(op evaluate.Op) int64 {
	switch op := op.(type) {
	case *evaluate.LeaseGrant:
		return op.ID
	case *evaluate.LeaseRevoke:
		return op.ID
	}
	return 0
}

// checkCompaction checks that no acknowledged compaction is lost, and that the compacted revision
// was requested by some call.
func (l *crashSeries) checkCompaction(target *memberTarget, calls []*sim.Call, from, to int64) {
	l.tb.Helper()
	least := max(0, l.model.Compacted())
	possible := []int64{least}
	for _, c := range calls {
		op, ok := c.Op.(*evaluate.Compact)
		if !ok || c.Err != nil && !c.Unknown || c.Begin > to {
			continue
		}
		possible = append(possible, op.Revision)
		if !c.Unknown && c.End < from {
			least = max(least, op.Revision)
		}
	}
	require.GreaterOrEqual(l.tb, target.Compacted(), least, "a compaction is lost")
	require.Contains(l.tb, possible, target.Compacted())
}

func (l *crashSeries) checkHash(target *memberTarget) {
	l.tb.Helper()
	got, err := target.HashKV(0)
	require.NoError(l.tb, err)
	require.True(l.tb, l.model.IsHashKV(0, got))
	l.tally.Hashes++
}

// writeUntilFailure writes to a member on a permanently broken disk, and checks that the member fails instead of blocking. The
// member must fail at once if it cannot write its log. It may fail later if it cannot write its state.
func (l *crashSeries) writeUntilFailure(target *memberTarget, crew *workerPool) {
	l.tb.Helper()
	big := bytes.Repeat([]byte("x"), 32<<10)
	for range 100 {
		for _, w := range crew.allWorkers {
			if w.outcomeUnknown || w.call(&evaluate.Put{Key: []byte("s"), Value: big}).Unknown {
				target.awaitFailure()
				require.Error(l.tb, target.failed(), "the member blocks on its disk without reporting a failure")
				return
			}
		}
	}
	l.tb.Fatal("the member keeps acknowledging writes on a broken disk")
}

// fault runs a member until the disk fails, restarts it, and checks the recovered state.
func (l *crashSeries) fault() {
	l.tb.Helper()
	broken := &fault{
		at: l.pickFailingWrite(), permanent: l.rng.IntN(2) == 0,
		path: []string{"", "data/raft", "data/state"}[l.rng.IntN(3)],
	}
	recorder := sim.NewRecorder(numWorkers)
	// Arm the fault only after the start, because Pebble's Open may hang or panic on a faulty disk.
	target, err := newMember(l.disk, broken, l.routes)
	require.NoError(l.tb, err)
	broken.armed.Store(true)
	crew := newWorkerPool(l.rng.Uint64(), recorder, target, l.model)
	crew.start(150)
	crew.wg.Wait()
	if broken.hit.Load() {
		l.tally.Faults++
	}
	if broken.hit.Load() && broken.permanent {
		l.writeUntilFailure(target, crew)
	}
	if err := target.Close(); err != nil {
		require.True(l.tb, broken.hit.Load(), err)
	}
	broken.armed.Store(false) // Let the member's remaining goroutines finish.
	l.disk = l.disk.afterCrash(l.rng)
	l.recover(recorder.Calls(), recorder.Now(), recorder.Now())
}
