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
			s := newCrashSeries(t, seed)
			for range crashesPerDataDir {
				s.crash()
			}
			total.Add(s.tally)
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
			s := newCrashSeries(t, seed)
			for range crashesPerDataDir {
				s.fault()
			}
			total.Add(s.tally)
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
	s := &crashSeries{tb: tb, rng: rng, disk: newDisk(rng), model: sim.NewModel()}
	if seed%4 >= 2 {
		s.routes = groupsTable(tb)
	}
	return s
}

// pickFailingWrite picks the number of the write at which the disk fails. A low number makes it fail during the
// member's startup.
func (s *crashSeries) pickFailingWrite() int64 {
	switch s.rng.IntN(4) {
	case 0:
		return 1 + s.rng.Int64N(60)
	case 1:
		return 1 + s.rng.Int64N(500)
	default:
		return 1 + s.rng.Int64N(3000)
	}
}

// crash runs a member until the power fails, restarts it, and checks the recovered state.
func (s *crashSeries) crash() {
	s.tb.Helper()
	s.tally.Crashes++
	var left disk
	var from, to int64 // the power fails between these logical times
	recorder := sim.NewRecorder(numWorkers)
	chance := rand.New(rand.NewPCG(s.rng.Uint64(), 4)) // used by the goroutine whose write triggers the crash
	power := &outage{at: s.pickFailingWrite(), powerLost: make(chan struct{})}
	power.onPowerLoss = func() {
		from = recorder.Now()
		left = s.disk.afterCrash(chance)
		to = recorder.Now()
	}
	target, err := newMember(s.disk, power, s.routes)
	require.NoError(s.tb, err)
	require.NoError(s.tb, sim.CheckEqual(target, s.model))

	pool := newWorkerPool(s.rng.Uint64(), recorder, target, s.model)
	pool.start(150)
	select {
	case <-power.powerLost:
	case <-pool.done():
		power.fail()
	}
	pool.stop()
	calls := recorder.Calls()

	// The simulated crash only cloned the disk, and did not stop the member. So the member's state must reflect all
	// calls.
	whole := s.model.Clone()
	unanswered := slices.DeleteFunc(slices.Clone(calls), func(c *sim.Call) bool { return !c.Unknown })
	require.NoError(s.tb, (&sim.Replay{Model: whole, Calls: calls}).Run(), "calls that hung or failed: %v", unanswered)
	require.NoError(s.tb, sim.CheckEqual(target, whole))
	require.NoError(s.tb, target.failed())
	require.NoError(s.tb, target.sink.check(whole.History()))
	require.NoError(s.tb, target.Close())

	s.disk = left
	s.recover(calls, from, to)
}

// recover opens a member on the crashed disk, and checks its state against the recorded calls. The power failed between
// the logical times crashBegin and crashEnd.
func (s *crashSeries) recover(calls []*sim.Call, crashBegin, crashEnd int64) {
	s.tb.Helper()
	s.tally.Add(tally(calls))
	target, err := newMember(s.disk, nil, s.routes)
	require.NoError(s.tb, err, "a start after a crash")
	defer func() { require.NoError(s.tb, target.Close()) }()
	// A call that ended before the crash must have taken effect. A call that began after the crash must have no effect.
	head := target.Revision()
	for _, c := range calls {
		if c.Unknown || c.Err != nil {
			continue
		}
		if c.End < crashBegin && c.Result.Revision > head {
			s.tb.Fatalf("this was answered before the crash, but the revision is %d after it:\n%s", head, c)
		}
	}
	s.checkCompaction(target, calls, crashBegin, crashEnd)

	unsure := func(lease int64) bool {
		return slices.ContainsFunc(calls, func(c *sim.Call) bool {
			return (c.End > crashBegin || c.Unknown) && leaseOf(c.Op) == lease
		})
	}
	again := &sim.Replay{Model: s.model, Calls: calls, UpTo: head, Compacted: target.Compacted(), EventsAt: eventsAtFunc(target)}
	if s.routes != nil {
		again.Crash = crashBegin
	}
	err = again.Run()
	if errors.Is(err, mvcc.ErrCompacted) {
		s.tb.Skip("a compaction has removed the events that identify a revision's writer")
	}
	require.NoError(s.tb, err)
	require.Equal(s.tb, head, s.model.Revision())
	require.NoError(s.tb, s.model.Adopt(target, unsure))
	require.NoError(s.tb, sim.CheckEqual(target, s.model))
	s.checkHash(target)
	require.NoError(s.tb, target.failed())
	require.NoError(s.tb, target.sink.check(s.model.History()))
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
func (s *crashSeries) checkCompaction(target *memberTarget, calls []*sim.Call, from, to int64) {
	s.tb.Helper()
	least := max(0, s.model.Compacted())
	possible := []int64{least}
	for _, c := range calls {
		op, ok := c.Op.(*evaluate.Compact)
		if !ok || (c.Err != nil && !c.Unknown) || c.Begin > to {
			continue
		}
		possible = append(possible, op.Revision)
		if !c.Unknown && c.End < from {
			least = max(least, op.Revision)
		}
	}
	require.GreaterOrEqual(s.tb, target.Compacted(), least, "a compaction is lost")
	require.Contains(s.tb, possible, target.Compacted())
}

func (s *crashSeries) checkHash(target *memberTarget) {
	s.tb.Helper()
	got, err := target.HashKV(0)
	require.NoError(s.tb, err)
	require.True(s.tb, s.model.IsHashKV(0, got))
	s.tally.Hashes++
}

// writeUntilFailure writes to a member on a permanently broken disk, and checks that the member fails instead of
// blocking. The member must fail at once if it cannot write its log. It may fail later if it cannot write its state.
func (s *crashSeries) writeUntilFailure(target *memberTarget, pool *workerPool) {
	s.tb.Helper()
	big := bytes.Repeat([]byte("x"), 32<<10)
	for range 100 {
		for _, w := range pool.allWorkers {
			if w.outcomeUnknown || w.call(&evaluate.Put{Key: []byte("s"), Value: big}).Unknown {
				target.awaitFailure()
				require.Error(s.tb, target.failed(), "the member blocks on its disk without reporting a failure")
				return
			}
		}
	}
	s.tb.Fatal("the member keeps acknowledging writes on a broken disk")
}

// fault runs a member until the disk fails, restarts it, and checks the recovered state.
func (s *crashSeries) fault() {
	s.tb.Helper()
	broken := &fault{
		at: s.pickFailingWrite(), permanent: s.rng.IntN(2) == 0,
		path: []string{"", "data/raft", "data/state"}[s.rng.IntN(3)],
	}
	recorder := sim.NewRecorder(numWorkers)
	// Arm the fault only after the start, because Pebble's Open may hang or panic on a faulty disk.
	target, err := newMember(s.disk, broken, s.routes)
	require.NoError(s.tb, err)
	broken.armed.Store(true)
	pool := newWorkerPool(s.rng.Uint64(), recorder, target, s.model)
	pool.start(150)
	pool.wg.Wait()
	if broken.hit.Load() {
		s.tally.Faults++
	}
	if broken.hit.Load() && broken.permanent {
		s.writeUntilFailure(target, pool)
	}
	if err := target.Close(); err != nil {
		require.True(s.tb, broken.hit.Load(), err)
	}
	broken.armed.Store(false) // Let the member's remaining goroutines finish.
	s.disk = s.disk.afterCrash(s.rng)
	s.recover(recorder.Calls(), recorder.Now(), recorder.Now())
}
