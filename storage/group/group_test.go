package group

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func TestAnswers(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	require.True(t, r.IsSoleVoter())
	require.EqualValues(t, 2, r.do(t, put("a", 1)).Revision)
	require.EqualValues(t, 3, r.do(t, put("b", 1)).Revision)
	// A request that changes nothing returns the revision that it saw, and creates no entry.
	index := r.AppliedIndex()
	require.EqualValues(t, 3, r.do(t, noopTxn("a")).Revision)
	require.EqualValues(t, 3, r.do(t, &evaluate.DeleteRange{Key: []byte("zz")}).Revision)
	require.Equal(t, index, r.AppliedIndex())
	require.NoError(t, r.confirm())
	// A failure of evaluation changes nothing and affects only its caller.
	_, err := r.Do(t.Context(), &evaluate.Compact{Revision: 99})
	require.ErrorIs(t, err, mvcc.ErrFutureRevision)
	require.Equal(t, index, r.AppliedIndex())
	require.Equal(t, "a=1@2 b=1@3 ", contents(t, r.store))
	require.Len(t, r.observer.events, 2)
	status := r.Status()
	require.EqualValues(t, 1, status.Leader)
	require.Equal(t, index, status.Commit)
	require.Equal(t, []uint64{status.Term}, r.observer.leaderTerms)
	require.Equal(t, []uint64{status.Term}, r.observer.fences)
	require.EqualValues(t, 3, r.line.Current())
	require.EqualValues(t, 3, r.line.Closed())
}

// TestRestartReplays repeatedly stops a replica or cuts its power. All acknowledged writes survive, and revisions
// continue from the last one.
func TestRestartReplays(t *testing.T) {
	for seed := range uint64(5) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			fs := engine.NewCrashableMem()
			revision := int64(1)
			want := map[string]string{}
			for range 6 {
				r := startReplica(t, fs)
				require.Equal(t, revision, r.store.Revision())
				for range rng.IntN(60) {
					key := fmt.Sprintf("k%d", rng.IntN(20))
					value := fmt.Sprint(rng.IntN(1000))
					revision++
					require.Equal(t, revision, r.do(t, put(key, value)).Revision)
					want[key] = fmt.Sprintf("%s=%s@%d", key, value, revision)
					if rng.IntN(20) == 0 {
						require.NoError(t, r.files.state.Flush())
						durable, err := r.store.DurableApplied()
						require.NoError(t, err)
						require.NoError(t, r.log.Truncate(durable.Index))
					}
				}
				got := contents(t, r.store)
				require.Len(t, strings.Fields(got), len(want))
				for _, kv := range strings.Fields(got) {
					key, _, _ := strings.Cut(kv, "=")
					require.Equal(t, want[key], kv)
				}
				if rng.IntN(2) == 0 {
					fs = fs.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: 25 * rng.IntN(5), RNG: rng})
				}
				r.stop(t)
			}
		})
	}
}

// TestReplaySkipsAppliedEntries checks that a replay skips the entries that the state already contains.
func TestReplaySkipsAppliedEntries(t *testing.T) {
	fs := engine.NewMem()
	r := startReplica(t, fs)
	for i := range 10 {
		r.do(t, put("k", i))
	}
	require.NoError(t, r.files.state.Flush())
	applied := r.AppliedIndex()
	for i := range 5 {
		r.do(t, put("k", 10+i))
	}
	lost := fs
	// The state has no write-ahead log of its own. Without a flush, the last five writes are only
	// in the raft log.
	r.stop(t)
	r = startReplica(t, lost)
	defer r.stop(t)
	require.Len(t, r.observer.events, 5)
	require.EqualValues(t, 12, r.observer.events[0].Kv.ModRevision)
	require.Greater(t, r.AppliedIndex(), applied)
}

// TestLargeMessage gives the applier one raft message with several large entries. The applier must split them into
// batches by their uncompressed size, and respond to raft only once, after the last batch.
func TestLargeMessage(t *testing.T) {
	r := makeReplica(t, engine.NewMem(), engine.NewMem(), 1, []uint64{1}, nil)
	r.cfg.PieceBytes = maxBatchBytes // No entry is cut into pieces.
	r.Start()
	<-r.Ready()
	for i := range 5 {
		r.do(t, &evaluate.Put{Key: fmt.Append(nil, i), Value: make([]byte, maxBatchBytes*2/5)})
	}
	first, err := r.log.FirstIndex()
	require.NoError(t, err)
	last, err := r.log.LastIndex()
	require.NoError(t, err)
	entries, err := r.log.Entries(first, last+1, math.MaxUint64)
	require.NoError(t, err)
	r.stop(t)
	size := 0
	for _, e := range entries {
		size += len(e.GetData())
	}
	require.Less(t, size, maxBatchBytes)

	again := makeReplica(t, nil, engine.NewMem(), 1, []uint64{1}, nil)
	response := &raftpb.Message{}
	require.NoError(t, again.applier.do(task{m: &raftpb.Message{Entries: entries, Responses: []*raftpb.Message{response}}}))
	require.Equal(t, 4, again.observer.batches, "the fence starts a new batch")
	require.Len(t, again.observer.events, 5)
	require.Equal(t, last, again.AppliedIndex())
	var box inputs
	again.inbox.take(&box)
	require.Len(t, box.applied, 4)
	require.Nil(t, box.applied[0].response)
	require.Nil(t, box.applied[1].response)
	require.Nil(t, box.applied[2].response)
	require.Same(t, response, box.applied[3].response)
	again.writer.Close()
	again.files.close(t)
}

// TestCanceled cancels a request before its evaluation. The request must have no effect.
func TestCanceled(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	release := r.block(t)
	ctx, cancel := context.WithCancel(t.Context())
	errs := make(chan error, 1)
	go func() { _, err := r.Do(ctx, put("late", 1)); errs <- err }()
	r.waitQueued(1)
	cancel()
	require.ErrorIs(t, <-errs, context.Canceled)

	// The canceled request is never evaluated.
	release()
	r.do(t, put("next", 1))
	require.Equal(t, "next=1@2 ", contents(t, r.store))
	_, err := r.Do(ctx, put("never", 1))
	require.ErrorIs(t, err, context.Canceled)
	r.do(t, put("next", 2))
	require.Equal(t, "next=2@3 ", contents(t, r.store))
}

// block blocks the loop until release is called.
func (r *replica) block(tb testing.TB) (release func()) {
	tb.Helper()
	held := make(chan struct{})
	free := make(chan struct{})
	require.NoError(tb, r.inbox.call(func() {
		close(held)
		<-free
	}))
	<-held
	return sync.OnceFunc(func() { close(free) })
}

// waitQueued waits until n requests are in the inbox of a blocked loop.
func (r *replica) waitQueued(n int) {
	for {
		r.inbox.mu.Lock()
		queued := len(r.inbox.box.proposals) + len(r.inbox.box.reads)
		r.inbox.mu.Unlock()
		if queued >= n {
			return
		}
		runtime.Gosched()
	}
}

// TestBatching sends requests while the loop is busy. They must share one entry.
func TestBatching(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	release := r.block(t)
	before := r.AppliedIndex()
	const n = 500
	revisions := make([]int64, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { revisions[i] = r.do(t, put(fmt.Sprintf("k%03d", i), i)).Revision })
	}
	r.waitQueued(n)
	release()
	wg.Wait()
	require.Equal(t, before+1, r.AppliedIndex(), "all of them in one entry")
	unique := map[int64]bool{}
	for _, rev := range revisions {
		unique[rev] = true
	}
	require.Len(t, unique, n)
	require.EqualValues(t, n+1, r.store.Revision())
}

// A compaction must not take effect before reads can see the writes that precede it in its entry.
func TestCompactionFollowsEarlierWrites(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	first := r.do(t, put("k", 1)).Revision
	var visible int64
	r.observer.onCompacted = func() { visible = r.line.Current() }
	release := r.block(t)
	before := r.AppliedIndex()
	var wg sync.WaitGroup
	for i, op := range []evaluate.Op{put("k", 2), &evaluate.Compact{Revision: first}} {
		wg.Go(func() { r.do(t, op) })
		r.waitQueued(i + 1)
	}
	release()
	wg.Wait()
	require.Equal(t, before+1, r.AppliedIndex(), "the requests must share one entry")
	require.Equal(t, first+1, visible)
}

// TestEntriesAreBounded queues more requests than fit in one entry.
func TestEntriesAreBounded(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	release := r.block(t)
	before := r.AppliedIndex()
	const (
		n    = 8
		size = 300 << 10
	)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { r.do(t, put(fmt.Sprintf("k%03d", i), strings.Repeat("x", size))) })
	}
	r.waitQueued(n)
	release()
	wg.Wait()
	require.Equal(t, before+2, r.AppliedIndex(), "eight requests, of which four fill an entry")
}

// TestBacklogOfNoopRequests queues several batches of requests that change nothing. All must be answered without
// waiting for a tick.
func TestBacklogOfNoopRequests(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	r.do(t, put("a", 1))
	release := r.block(t)
	var wg sync.WaitGroup
	const n = 2*maxEntryRequests + 5
	for range n {
		wg.Go(func() { r.do(t, noopTxn("a")) })
	}
	r.waitQueued(n)
	release()
	wg.Wait()
}

// TestQueueIsBounded checks that a request beyond maxQueued is refused at once, whether the earlier requests wait in
// the inbox or in the loop's queue.
func TestQueueIsBounded(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	for _, begun := range []bool{true, false} {
		// If begun is true, the requests wait in the inbox. Otherwise the epoch has not begun, and they wait in the
		// loop's queue.
		release := r.block(t)
		if !begun {
			release()
			r.inLoop(t, func() { r.seq.begun = false })
		}
		answered := make(chan error, maxQueued+1)
		for range maxQueued + 1 {
			go func() {
				op := noopTxn("a")
				_, err := r.Do(t.Context(), op)
				answered <- err
			}()
		}
		require.ErrorIs(t, <-answered, ErrTooManyRequests)
		release()
		if !begun {
			r.inLoop(t, func() { r.seq.begun = true })
		}
		for range maxQueued {
			require.NoError(t, <-answered)
		}
	}
}

// After a tick, the loop removes cancelled requests from the queue, even if the queue is full of them.
func TestFullQueueDropsAbandoned(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	r.inLoop(t, func() { r.seq.begun = false })
	ctx, cancel := context.WithCancel(t.Context())
	ps := make([]*Proposal, maxQueued)
	for i := range ps {
		ps[i] = new(Proposal)
		ps[i].Set(ctx, noopTxn("a"), nil)
	}
	r.DoAsync(ps)
	require.Eventually(t, func() (queued bool) {
		r.inLoop(t, func() { queued = len(r.queue) == maxQueued })
		return queued
	}, time.Minute, time.Millisecond)
	cancel()
	r.inLoop(t, r.tick)
	require.Eventually(t, func() bool { return r.Queued() == 0 }, time.Minute, time.Millisecond)
}

// A tick in the middle of an evaluation must not change the queue, even if a queued request was cancelled.
func TestTickDuringEvaluation(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	ps := make([]*Proposal, 100)
	for i := range ps {
		ps[i] = &Proposal{Executor: r.Group}
		ctx := t.Context()
		if i == len(ps)-1 {
			ctx = gone
		}
		ps[i].Set(ctx, &evaluate.Put{Key: []byte("a")}, nil)
	}
	alwaysDue := make(chan time.Time)
	close(alwaysDue)
	var yields int64
	r.inLoop(t, func() {
		ticks := r.ticks
		before := r.WorkDone()
		r.ticks = alwaysDue
		r.queue = slices.Clone(ps)
		r.inbox.queued.Add(int64(len(ps)))
		r.eval.SetYieldInterval(1)
		r.evaluateEntry(len(r.queue), math.MaxInt, time.Time{})
		r.ticks = ticks
		yields = r.WorkDone() - before
	})
	require.Positive(t, yields)
	for i, p := range ps {
		_, err := p.Wait()
		require.Equal(t, i == len(ps)-1, err != nil, "request %d: %v", i, err)
	}
	require.Zero(t, r.Queued())
}

// listener adapts a function to Listener. It is used through a pointer, because listeners must be comparable.
type listener func([]*Proposal)

func (l *listener) Finished(ps []*Proposal) { (*l)(ps) }

// TestNotifyBatchesPerListener checks that notify calls each listener once, with only that listener's proposals.
func TestNotifyBatchesPerListener(t *testing.T) {
	var notified [2]int
	var audiences [2]listener
	ps := make([]*Proposal, 7)
	for i := range audiences {
		audiences[i] = func(ps []*Proposal) {
			require.Zero(t, notified[i], "each listener is called once")
			for _, p := range ps {
				require.Same(t, &audiences[i], p.listener)
			}
			notified[i] = len(ps)
		}
	}
	for i := range ps {
		ps[i] = new(Proposal)
		ps[i].Set(t.Context(), noopTxn("a"), &audiences[i%3%2])
	}
	notify(ps)
	require.Equal(t, [2]int{5, 2}, notified)
}

// TestAbandonedRequestsDoNotFillQueue: abandoned requests do not fill the queue while evaluation is
// stalled.
func TestAbandonedRequestsDoNotFillQueue(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	r.inLoop(t, func() { r.seq.begun = false })
	var told, refused atomic.Int64
	audience := listener(func(ls []*Proposal) {
		for _, l := range ls {
			told.Add(1)
			if _, err := l.Outcome(); err != nil && !errors.Is(err, context.Canceled) {
				refused.Add(1)
			}
		}
	})
	request := func(ctx context.Context) {
		l := new(Proposal)
		l.Set(ctx, noopTxn("a"), &audience)
		r.DoAsync([]*Proposal{l})
	}
	for i := range 4 * maxQueued {
		ctx, cancel := context.WithCancel(t.Context())
		request(ctx)
		cancel()
		if i%(maxQueued/4) == 0 {
			r.inLoop(t, func() {})
		}
	}
	r.inLoop(t, func() {}) // Wait until the loop has finished dropping the cancelled requests.
	require.Greater(t, told.Load(), int64(maxQueued))
	for range maxQueued / 2 {
		request(t.Context())
	}
	r.inLoop(t, func() { r.seq.begun = true })
	require.Eventually(t, func() bool { return told.Load() == 4*maxQueued+maxQueued/2 }, 20*time.Second, time.Millisecond)
	require.Zero(t, refused.Load())
}

// inLoop runs f in the loop.
func (r *replica) inLoop(tb testing.TB, f func()) {
	tb.Helper()
	done := make(chan struct{})
	require.NoError(tb, r.inbox.call(func() { f(); close(done) }))
	<-done
}

// TestAnswersAreVisible checks that the revision in an answer is already readable in the store, even if the request
// changed nothing.
func TestAnswersAreVisible(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	var stop atomic.Bool
	var writers, readers sync.WaitGroup
	for i := range 4 {
		writers.Go(func() {
			for n := range 500 {
				res := r.do(t, put(fmt.Sprintf("k%d", i), n))
				if got := r.store.Revision(); got < res.Revision {
					t.Errorf("answered with %d, but the store is at %d", res.Revision, got)
				}
			}
		})
		readers.Go(func() {
			for !stop.Load() {
				res := r.do(t, noopTxn("k0"))
				if got := r.store.Revision(); got < res.Revision {
					t.Errorf("answered with %d, but the store is at %d", res.Revision, got)
				}
			}
		})
	}
	writers.Wait()
	stop.Store(true)
	readers.Wait()
}

// TestStopAnswersAllRequests stops a replica that has requests at every stage. All must be answered.
func TestStopAnswersAllRequests(t *testing.T) {
	before := runtime.NumGoroutine()
	for range 20 {
		r := startReplica(t, engine.NewMem())
		const n = 50
		answered := make(chan error, n)
		for i := range n {
			go func() {
				var err error
				switch i % 3 {
				case 0:
					_, err = r.Do(context.Background(), put("a", i))
				case 1:
					_, err = r.Do(context.Background(), noopTxn("a"))
				default:
					err = r.confirm()
				}
				answered <- err
			}()
		}
		first := <-answered
		r.Stop()
		r.Stop() // A second Stop is harmless.
		for _, err := range append([]error{first}, receive(answered, n-1)...) {
			if err != nil {
				require.ErrorIs(t, err, ErrStopped)
			}
		}
		_, err := r.Do(context.Background(), put("a", 1))
		require.ErrorIs(t, err, ErrStopped)
		r.stop(t)
	}
	waitForGoroutines(t, before)
}

func receive(c chan error, n int) []error {
	var all []error
	for range n {
		all = append(all, <-c)
	}
	return all
}

// waitForGoroutines waits until at most n goroutines exist.
func waitForGoroutines(t *testing.T, n int) {
	t.Helper()
	for range 20_000 {
		if runtime.NumGoroutine() <= n {
			return
		}
		<-clock.Real{}.After(time.Millisecond)
	}
	stacks := make([]byte, 1<<20)
	t.Fatalf("%d goroutines, %d before:\n%s", runtime.NumGoroutine(), n, stacks[:runtime.Stack(stacks, true)])
}

// startFaultyLogReplica starts a replica whose writes to the log fail once broken is set.
func startFaultyLogReplica(t *testing.T) (r *replica, broken *atomic.Bool) {
	t.Helper()
	mem := engine.NewCrashableMem()
	broken = new(atomic.Bool)
	fs := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if broken.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite && strings.HasPrefix(op.Path, "log/") {
			return errors.New("the disk is gone")
		}
		return nil
	}))
	r = newReplica(t, mem, fs)
	<-r.Ready()
	return r, broken
}

// The group's loop interrupts long tasks to do raft's work. If a log write fails at that point, each request must be
// answered exactly once. The test covers two long tasks: evaluating requests, and splitting an entry into pieces.
func TestFailedLogDuringYield(t *testing.T) {
	for _, isCut := range []bool{false, true} {
		r, broken := startFaultyLogReplica(t)
		r.do(t, put("a", 1))
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		left := new(Proposal)
		waits := new(Proposal)
		left.Set(gone, put("b", 1), nil)
		waits.Set(t.Context(), &evaluate.Put{Key: []byte("c"), Value: make([]byte, 1000)}, nil)
		var returned atomic.Bool
		r.post(func() {
			broken.Store(true)
			if isCut {
				r.cfg.PieceBytes = 100
			} else {
				r.proposeFence() // Give raft an entry to write to the broken disk.
				r.eval.SetYieldInterval(1)
			}
			r.queue = []*Proposal{left, waits}
			r.evaluateEntry(len(r.queue), math.MaxInt, time.Time{})
			returned.Store(true)
		})
		require.ErrorContains(t, <-r.fatal, "the disk is gone")
		r.Stop()
		r.writer.Close()
		require.False(t, returned.Load(), "the loop must end inside evaluateEntry")
		left.requireFailure(t, context.Canceled)
		waits.requireFailure(t, ErrStopped)
	}
}

// isLastVoter must return false while the log holds an unapplied membership change, because the list of voters may be
// stale.
func TestLastVoterWithUnappliedChange(t *testing.T) {
	mem := engine.NewMem()
	r := makeReplica(t, mem, mem, 2, []uint64{1}, nil)
	r.Start()
	defer r.stop(t)
	one := uint64(1)
	isLastVoterAfter := func(e *raftpb.Entry) (is bool) {
		r.Step(&raftpb.Message{
			Type: raftpb.MsgApp.Enum(), From: &one, To: proto.Uint64(2), Term: &one, Commit: &one,
			Index: proto.Uint64(e.GetIndex() - 1), LogTerm: &one, Entries: []*raftpb.Entry{e},
		})
		require.Eventually(t, func() (written bool) {
			r.inLoop(t, func() {
				last, _ := r.log.LastIndex()
				written = last == e.GetIndex() && r.writing == 0 && !r.rn.HasReady()
				is = r.isLastVoter(1)
			})
			return written
		}, time.Minute, time.Millisecond)
		return is
	}
	require.True(t, isLastVoterAfter(logEntry(2, 1, 0)))
	change, err := proto.Marshal(&raftpb.ConfChange{Type: raftpb.ConfChangeAddNode.Enum(), NodeId: proto.Uint64(2)})
	require.NoError(t, err)
	require.False(t, isLastVoterAfter(&raftpb.Entry{Index: proto.Uint64(3), Term: &one, Type: raftpb.EntryConfChange.Enum(), Data: change}))
}

// TestFailedLog breaks the log's disk. Only durable writes may be acknowledged, and they must survive a restart.
// Pending callers get an error when the replica stops.
func TestFailedLog(t *testing.T) {
	r, broken := startFaultyLogReplica(t)
	mem := r.fs
	r.do(t, put("a", 1))
	broken.Store(true)
	const n = 10
	answered := make(chan error, n)
	for i := range n {
		go func() { _, err := r.Do(context.Background(), put("b", i)); answered <- err }()
	}
	require.ErrorContains(t, <-r.fatal, "the disk is gone")
	r.Stop()
	for _, err := range receive(answered, n) {
		require.ErrorIs(t, err, ErrStopped)
	}
	require.True(t, r.writer.writeNow(appendRequest{
		log: r.log, msg: appendMessage(0, 0, 0, logEntry(100, 2, 10)),
		done: func(*raftpb.Message) { t.Error("an append completed after a failed write") },
	}))
	r.writer.Close()
	require.Equal(t, "a=1@2 ", contents(t, r.store))

	r = startReplica(t, mem.CrashClone(engine.CrashCloneCfg{}))
	defer r.stop(t)
	require.Equal(t, "a=1@2 ", contents(t, r.store))
}

// TestCommitIsSeenBeforeApply checks that Status shows a new commit index before the entries are applied, because
// applying can take a long time.
func TestCommitIsSeenBeforeApply(t *testing.T) {
	mem := engine.NewMem()
	r := makeReplica(t, mem, mem, 1, []uint64{1}, nil)
	applied := 0
	r.cfg.Observer.(*testSequencer).applied = func(index uint64) {
		assert.GreaterOrEqual(t, r.Status().Commit, index)
		applied++
	}
	r.Start()
	<-r.Ready()
	for i := range 10 {
		r.do(t, put("a", i))
	}
	r.stop(t)
	require.GreaterOrEqual(t, applied, 10)
}

// TestUnreadableEntry commits an entry that this version cannot read. The replica stops there.
func TestUnreadableEntry(t *testing.T) {
	for name, data := range map[string][]byte{
		"format":  {9, 1, 1, 1},
		"kind":    {entryFormat, 9, 1, 1},
		"header":  {entryFormat, byte(KindEffects), 0xff},
		"effects": append(appendHeader(nil, 2, 1), 99),
	} {
		t.Run(name, func(t *testing.T) {
			r := startReplica(t, engine.NewMem())
			index := r.AppliedIndex()
			require.EqualValues(t, 2, r.Status().Term)
			r.inLoop(t, func() { require.NoError(t, r.rn.Propose(data)) })
			err := <-r.fatal
			require.ErrorContains(t, err, "group: cannot apply raft entries or a snapshot: ")
			require.ErrorContains(t, err, fmt.Sprintf("entry %d", index+1))
			require.Equal(t, index, r.AppliedIndex())
			require.Equal(t, index, r.store.Applied().Index)
			answered := make(chan error, 1)
			go func() { _, err := r.Do(context.Background(), put("a", 1)); answered <- err }()
			r.Stop()
			require.ErrorIs(t, <-answered, ErrStopped)
			r.writer.Close()
			r.files.close(t)
		})
	}
}

// TestDrain runs a transaction that reads at a revision that is not applied yet. The transaction and all later requests
// wait until that revision is applied.
func TestDrain(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	release := r.block(t)
	var wg sync.WaitGroup
	results := make([]evaluate.Result, 4)
	for i, op := range []evaluate.Op{
		put("a", 1),
		&evaluate.Txn{Success: []evaluate.Op{
			&evaluate.Range{Key: []byte("a"), Revision: 2}, put("b", 1),
		}},
		put("c", 1),
		&evaluate.Txn{Success: []evaluate.Op{
			&evaluate.Range{Key: []byte("a"), End: []byte("z"), Revision: 4}, put("d", 1),
		}},
	} {
		wg.Go(func() { results[i] = r.do(t, op) })
		r.waitQueued(i + 1)
	}
	release()
	wg.Wait()
	for i, res := range results {
		require.EqualValues(t, i+2, res.Revision)
	}
	require.Len(t, results[1].Responses[0].KVs, 1)
	require.Len(t, results[3].Responses[0].KVs, 3)
	require.Equal(t, "a=1@2 b=1@3 c=1@4 d=1@5 ", contents(t, r.store))
}

// TestPanic makes the evaluation of one request panic, in a batch of several requests.
func TestPanic(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	release := r.block(t)
	var wg sync.WaitGroup
	for i, op := range []evaluate.Op{
		put("a", 1),
		&evaluate.Txn{Success: []evaluate.Op{put("b", 1), (*evaluate.Range)(nil)}},
		put("c", 1),
	} {
		wg.Go(func() {
			_, err := r.Do(t.Context(), op)
			if i == 1 {
				if !errors.Is(err, evaluate.ErrInternal) {
					t.Errorf("got %v", err)
				}
			} else if err != nil {
				t.Error(err)
			}
		})
		r.waitQueued(i + 1)
	}
	release()
	wg.Wait()
	require.Equal(t, "a=1@2 c=1@3 ", contents(t, r.store))
}

// TestObserverSeesRevisionsInOrder checks that the observer receives each event once, in revision order, and before the
// caller is answered.
func TestObserverSeesRevisionsInOrder(t *testing.T) {
	r := startReplica(t, engine.NewMem())
	defer r.stop(t)
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			for n := range 50 {
				res := r.do(t, &evaluate.Txn{Success: []evaluate.Op{
					put(fmt.Sprintf("a%d", i), n), put(fmt.Sprintf("b%d", i), n),
				}})
				r.observer.mu.Lock()
				last := r.observer.events[len(r.observer.events)-1].Kv.ModRevision
				r.observer.mu.Unlock()
				if last < res.Revision {
					t.Errorf("answered with %d before it was published", res.Revision)
				}
			}
		})
	}
	wg.Wait()
	require.Len(t, r.observer.events, 800)
	for i := 0; i < len(r.observer.events); i += 2 {
		a := r.observer.events[i]
		b := r.observer.events[i+1]
		require.EqualValues(t, 2+i/2, a.Kv.ModRevision)
		require.Equal(t, a.Kv.ModRevision, b.Kv.ModRevision)
		require.Equal(t, mvccpb.Event_PUT, a.Type)
		require.Equal(t, string(a.Kv.Key[1:]), string(b.Kv.Key[1:]))
	}
}
