package sequencer

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// TestSequencer: nothing is served before the epoch has begun, or after its end.
func TestSequencer(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	for _, op := range []evaluate.Op{put("core", "x"), put(keys[3], "x"), putInAllGroups("x")} {
		_, err := r.do(t.Context(), op)
		require.ErrorIs(t, err, group.ErrNotSequencer)
	}
	r.ReadPoint(1, func(_ revline.Point, err error) { require.ErrorIs(t, err, group.ErrNotSequencer) })
	epoch := r.begin()
	got, begun := r.Epoch()
	require.Equal(t, epoch, got)
	require.True(t, begun)
	require.EqualValues(t, 2, r.mustDo(put("core", "x")).Revision)
	require.EqualValues(t, 3, r.mustDo(put(keys[3], "x")).Revision)
	require.EqualValues(t, 4, r.mustDo(putInAllGroups("x")).Revision)
	require.Equal(t, repeatForAllKeys("x@4"), r.getAll())
	require.EqualValues(t, 4, r.line.Closed())
	// A second call of SetLeaderTerm with the same term has no effect.
	r.SetLeaderTerm(epoch)
	require.EqualValues(t, 1, r.epochsBegun.Load())

	r.SetLeaderTerm(0)
	r.SetLeaderTerm(0)
	require.EqualValues(t, 1, r.epochsEnded.Load())
	_, begun = r.Epoch()
	require.False(t, begun)
	_, err := r.do(t.Context(), putInAllGroups("y"))
	require.ErrorIs(t, err, group.ErrNotSequencer)
	r.begin()
	require.EqualValues(t, 5, r.mustDo(putInAllGroups("z")).Revision)
	// Another member's fence in any group ends the epoch, unless the fence is from an older epoch.
	r.Fenced(2, epoch, 0) // an older fence
	require.EqualValues(t, 1, r.epochsEnded.Load())
	r.Fenced(2, epoch+10, 0)
	require.EqualValues(t, 2, r.epochsEnded.Load())
	require.Zero(t, r.activeEpoch.Load())
}

// TestMultiGroupTransactions moves amounts between accounts in different groups, concurrently with single-group
// writes. Every read must find the same sum, at every revision.
func TestMultiGroupTransactions(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	const (
		accounts = 8
		sum      = 8000
	)
	account := func(i int) string { return fmt.Sprintf("%s/account%d", keys[i%4], i) }
	for i := range accounts {
		r.mustDo(put(account(i), "1000"))
	}
	var stop atomic.Bool
	var movers, others sync.WaitGroup
	var moved, failed atomic.Int64
	for m := range 4 {
		movers.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(m), 0))
			for range 60 {
				from := rng.IntN(accounts)
				to := rng.IntN(accounts)
				if from == to {
					continue
				}
				txn := &evaluate.Txn{}
				for i, k := range []string{account(from), account(to)} {
					kv, err := r.space.Latest([]byte(k))
					if err != nil {
						t.Error(err)
						return
					}
					n, _ := strconv.Atoi(string(kv.Value))
					txn.Compare = append(txn.Compare, evaluate.Compare{
						Key: []byte(k), Target: evaluate.CompareMod, Result: evaluate.CompareEqual, Number: kv.ModRevision,
					})
					txn.Success = append(txn.Success, put(k, strconv.Itoa(n+[]int{-1, 1}[i])))
				}
				res, err := r.do(t.Context(), txn)
				if err != nil {
					t.Error(err)
				}
				if res.Succeeded {
					moved.Add(1)
				} else {
					failed.Add(1)
				}
			}
		})
	}
	for g := range 4 {
		others.Go(func() {
			for n := 0; !stop.Load(); n++ {
				if _, err := r.do(t.Context(), put(fmt.Sprintf("%s/other%d", keys[g], n%5), "x")); err != nil {
					t.Error(err)
				}
			}
		})
	}
	others.Go(func() {
		for !stop.Load() {
			got := make(chan revline.Point, 1)
			r.ReadPoint(0b11110, func(p revline.Point, err error) {
				if err != nil {
					t.Error(err)
				}
				got <- p
			})
			p := <-got
			if total := sumAt(t, r, account, accounts, p.Revision); total != sum {
				t.Errorf("the accounts have %d at revision %d", total, p.Revision)
			}
		}
	})
	movers.Wait()
	stop.Store(true)
	others.Wait()
	require.Positive(t, moved.Load())
	closed := r.line.Closed()
	require.Equal(t, r.line.Current(), closed)
	for rev := int64(accounts + 1); rev <= closed; rev++ {
		require.Equal(t, sum, sumAt(t, r, account, accounts, rev), "revision %d", rev)
	}
	t.Logf("moved %d times, %d did not match, %d revisions", moved.Load(), failed.Load(), closed)
}

func sumAt(t *testing.T, r *rig, account func(int) string, n int, rev int64) (total int) {
	t.Helper()
	for i := range n {
		kv, err := r.space.Get([]byte(account(i)), rev)
		if err != nil || kv == nil {
			t.Errorf("account %d at %d: %v", i, rev, err)
			return 0
		}
		v, _ := strconv.Atoi(string(kv.Value))
		total += v
	}
	return total
}

// TestRounds checks that queued multi-group requests run as one batch, in which each request sees the earlier changes.
// A read at a revision that the batch creates must wait for the next batch.
func TestRounds(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	r.gate.closed.Store(true)
	var calls []*call
	queue := func(ctx context.Context, op evaluate.Op) {
		c, err := r.enqueue(ctx, op, evaluate.TableVersion{})
		require.NoError(t, err)
		calls = append(calls, c)
	}
	queue(t.Context(), putInAllGroups("1"))
	require.True(t, r.inRound())
	for i := range 5 {
		txn := putInAllGroups(fmt.Sprint(i + 2))
		txn.Success[0].(*evaluate.Put).PrevKV = true
		queue(t.Context(), txn)
	}
	queue(t.Context(), &evaluate.Txn{Success: []evaluate.Op{
		&evaluate.Range{Key: []byte(keys[3]), Revision: 4}, put(keys[0], "read"), put(keys[1], "read"),
	}})
	unchanged := putInAllGroups("never")
	unchanged.Compare = []evaluate.Compare{{Key: []byte(keys[2]), Target: evaluate.CompareVersion, Result: evaluate.CompareLess}}
	unchanged.Failure = []evaluate.Op{&evaluate.Range{Key: []byte(keys[1])}}
	queue(t.Context(), unchanged)
	canceled, cancel := context.WithCancel(t.Context())
	queue(canceled, putInAllGroups("canceled"))
	cancel()
	require.Equal(t, 8, r.queued())

	before := r.replicas[0].AppliedIndex()
	r.gate.open()
	for i, c := range calls {
		<-c.done
		if i == 8 {
			require.ErrorIs(t, c.err, context.Canceled)
			continue
		}
		require.NoError(t, c.err)
		switch i {
		case 6:
			require.EqualValues(t, 8, c.res.Revision)
			require.Equal(t, "3", string(c.res.Responses[0].KVs[0].Value))
		case 7:
			require.EqualValues(t, 8, c.res.Revision, "a transaction without changes takes no revision")
			require.Equal(t, "read", string(c.res.Responses[0].KVs[0].Value))
		default:
			require.EqualValues(t, i+2, c.res.Revision)
			if i > 0 {
				require.Equal(t, fmt.Sprint(i), string(c.res.Responses[0].PrevKVs[0].Value))
			}
		}
	}
	require.Equal(t, []string{"read@8", "read@8", "6@7", "6@7"}, r.getAll())
	require.LessOrEqual(t, r.replicas[0].AppliedIndex()-before, uint64(4), "the requests must share a decision")
}

func (r *rig) inRound() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.round != nil
}

func (r *rig) queued() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.queue)
}

// TestCoreServesBeforeCompletion checks that core serves writes and reads as soon as it has applied its part of a
// decision. The other groups must stay unreadable at that revision until they have applied their parts.
func TestCoreServesBeforeCompletion(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	r.gate.closed.Store(true)
	multi := r.async(putInAllGroups("x"))
	r.awaitReleasingSyncs(func() bool { return r.applied(0).Revision == 2 })
	// The sequencer releases core a moment after core has applied the decision.
	r.await(func() bool { return r.line.IsSettled(mvcc.OnlyCore, 2) })
	one := r.async(put(keys[0], "y"))
	// Wait until core has evaluated the put. The raft log is blocked, so the other groups cannot complete the
	// transaction yet.
	r.await(func() bool { return !r.line.IsSettled(mvcc.OnlyCore, 3) })
	require.True(t, r.line.IsSettled(mvcc.OnlyCore, 2), "core can be read")
	require.False(t, r.line.IsSettled(mvcc.GroupSet(0).With(r.replicas[1].ID()), 2))
	require.EqualValues(t, 1, r.line.Closed())
	r.gate.open()
	require.EqualValues(t, 2, (<-multi).res.Revision)
	require.EqualValues(t, 3, (<-one).res.Revision)
	require.Equal(t, []string{"y@3", "x@2", "x@2", "x@2"}, r.getAll())
}

// TestSingleGroupWriteLogsNoDecision runs a transaction that reads one group and changes another. Only one group
// changes, so core must log no decision.
func TestSingleGroupWriteLogsNoDecision(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	txn := &evaluate.Txn{
		Compare: []evaluate.Compare{{Key: []byte(keys[1]), Target: evaluate.CompareVersion, Result: evaluate.CompareEqual}},
		Success: []evaluate.Op{put(keys[3], "x")},
	}
	require.EqualValues(t, 2, r.mustDo(txn).Revision)
	require.Equal(t, "x@2", r.get(keys[3]))
	id, _, err := r.stores[0].Decision()
	require.NoError(t, err)
	require.Zero(t, id)
	require.Zero(t, r.applied(3).Completed)
	require.EqualValues(t, 2, r.line.Closed())
	// An evaluation error affects only its caller.
	_, err = r.do(t.Context(), &evaluate.Txn{Success: []evaluate.Op{
		put(keys[1], "y"), &evaluate.Range{Key: []byte(keys[3]), Revision: 99},
	}})
	require.ErrorIs(t, err, mvcc.ErrFutureRevision)
	require.EqualValues(t, 3, r.mustDo(putInAllGroups("z")).Revision)
	id, _, err = r.stores[0].Decision()
	require.NoError(t, err)
	require.NotZero(t, id)
	for groupIndex := 1; groupIndex < len(r.stores); groupIndex++ {
		require.Equal(t, id, r.applied(groupIndex).Completed)
	}
}

// TestLeases checks leases with keys in several groups. Only the first key that a group attaches to a lease needs a
// decision in core. Revoking the lease deletes all its keys atomically.
func TestLeases(t *testing.T) {
	fs := engine.NewMem()
	r := newRig(t, fs)
	r.begin()
	attach := func(g int, key string) evaluate.Op {
		return &evaluate.Put{Key: []byte(keys[g] + key), Value: []byte("x"), Lease: 7}
	}
	_, err := r.do(t.Context(), attach(1, "a"))
	require.ErrorIs(t, err, lease.ErrNotFound)
	r.mustDo(&evaluate.LeaseGrant{ID: 7, TTL: 60})
	decision := func() uint64 {
		id, _, err := r.stores[0].Decision()
		require.NoError(t, err)
		return id
	}
	for g := range keys {
		before := decision()
		_, err := r.replicas[g].Do(t.Context(), attach(g, "a"))
		if g == 0 {
			require.NoError(t, err)
			continue
		}
		require.ErrorIs(t, err, evaluate.ErrMultiGroup, "the group has not joined")
		r.mustDo(attach(g, "a"))
		require.Greater(t, decision(), before)
		before = decision()
		_, err = r.replicas[g].Do(t.Context(), attach(g, "b"))
		require.NoError(t, err)
		require.Equal(t, before, decision())
	}
	require.ElementsMatch(t, []mvcc.GroupID{2, 3, 4}, r.leases.Groups(7))
	// The leases and their keys survive a crash.
	r.stop()
	r = newRig(t, fs)
	defer r.stop()
	r.begin()
	require.ElementsMatch(t, []mvcc.GroupID{2, 3, 4}, r.leases.Groups(7))
	attached, err := r.space.LeaseKeys(7)
	require.NoError(t, err)
	require.Len(t, attached, 7)
	_, err = r.replicas[0].Do(t.Context(), &evaluate.LeaseRevoke{ID: 7})
	require.ErrorIs(t, err, evaluate.ErrMultiGroup)
	rev := r.mustDo(&evaluate.LeaseRevoke{ID: 7}).Revision
	for g, k := range keys {
		require.Equal(t, "none", r.get(k+"a"))
		kv, err := r.space.Get([]byte(k+"a"), rev-1)
		require.NoError(t, err)
		require.NotNil(t, kv, "the key must exist before the revocation")
		require.Equal(t, rev, r.applied(g).Revision, "at one revision")
	}
	require.Empty(t, r.leases.Groups(7))
	require.False(t, r.leases.Exists(7))
	_, err = r.do(t.Context(), attach(3, "a"))
	require.ErrorIs(t, err, lease.ErrNotFound)
	r.mustDo(&evaluate.LeaseGrant{ID: 7, TTL: 60})
	_, err = r.replicas[3].Do(t.Context(), attach(3, "a"))
	require.ErrorIs(t, err, evaluate.ErrMultiGroup, "a new lease is joined anew")
	r.mustDo(attach(3, "a"))
}

// TestJoinsAndRevokesRace checks that a key never stays attached to a revoked lease.
func TestJoinsAndRevokesRace(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	var stop atomic.Bool
	var work, owner sync.WaitGroup
	owner.Go(func() {
		for i := range 100 {
			for _, op := range []evaluate.Op{&evaluate.LeaseGrant{ID: 7, TTL: 60}, put("pause", fmt.Sprint(i)), &evaluate.LeaseRevoke{ID: 7}} {
				if _, err := r.do(t.Context(), op); err != nil {
					t.Errorf("%T: %v", op, err)
				}
			}
		}
	})
	var attached atomic.Int64
	for g := range 4 {
		work.Go(func() {
			for n := 0; !stop.Load(); n++ {
				op := &evaluate.Put{Key: fmt.Appendf(nil, "%s/%d", keys[g], n%3), Lease: 7}
				switch _, err := r.do(t.Context(), op); {
				case err == nil:
					attached.Add(1)
				case err.Error() != lease.ErrNotFound.Error():
					t.Error(err)
				}
			}
		})
	}
	owner.Wait()
	stop.Store(true)
	work.Wait()
	require.Positive(t, attached.Load())
	left, err := r.space.LeaseKeys(7)
	require.NoError(t, err)
	require.Empty(t, left)
	for _, k := range keys {
		for n := range 3 {
			require.Equal(t, "none", r.get(fmt.Sprintf("%s/%d", k, n)))
		}
	}
}

// TestQueueIsBounded checks that a full queue refuses requests immediately. When the epoch ends, each queued request
// must get exactly one answer.
func TestQueueIsBounded(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	r.gate.closed.Store(true)
	first := r.async(putInAllGroups("x"))
	r.await(r.inRound)
	answers := make(chan error, maxQueued)
	for range maxQueued {
		c, err := r.enqueue(t.Context(), putInAllGroups("y"), evaluate.TableVersion{})
		require.NoError(t, err)
		go func() { <-c.done; answers <- c.err }()
	}
	_, err := r.Do(t.Context(), putInAllGroups("z"), evaluate.TableVersion{})
	require.ErrorIs(t, err, group.ErrTooManyRequests)
	r.SetLeaderTerm(0)
	for range maxQueued {
		require.ErrorIs(t, <-answers, group.ErrNotSequencer)
	}
	require.ErrorIs(t, (<-first).err, group.ErrLeaderChanged)
	require.Zero(t, r.queued())
}

// A request leaves the queue when its caller gives up, even if no round can start.
func TestCancelledRequestLeavesQueue(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	r.gate.closed.Store(true)
	first := r.async(putInAllGroups("x"))
	r.await(r.inRound)
	next := r.async(putInAllGroups("y"))
	r.await(func() bool { return r.queued() == 1 })

	ctx, cancel := context.WithCancel(t.Context())
	cancelled := make(chan error, 1)
	go func() {
		_, err := r.Do(ctx, putInAllGroups("z"), evaluate.TableVersion{})
		cancelled <- err
	}()
	r.await(func() bool { return r.queued() == 2 })
	cancel()
	require.ErrorIs(t, <-cancelled, context.Canceled)
	require.Equal(t, 1, r.queued())

	r.gate.open()
	require.NoError(t, (<-first).err)
	require.NoError(t, (<-next).err)
	require.Equal(t, repeatForAllKeys("y@3"), r.getAll())

	reg := prometheus.NewRegistry()
	reg.MustRegister(group.NewCollector([]string{"core"}, r.groups[:1]))
	families, err := reg.Gather()
	require.NoError(t, err)
	values := map[string]float64{}
	for _, f := range families {
		values[f.GetName()] = f.GetMetric()[0].GetCounter().GetValue()
	}
	require.InDelta(t, 1, values["pebbledash_group_proposals_abandoned_total"], 0)
}

// A request that changed nothing fails with the error of its confirmation. Its outcome is known, so it can be retried.
func TestConfirmationFails(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	for _, want := range []error{group.ErrNotSequencer, group.ErrTooManyRequests} {
		r.deferred.Store(&[]func(){})
		txn := putInAllGroups("x")
		txn.Compare = []evaluate.Compare{{Key: []byte(keys[0]), Target: evaluate.CompareVersion, Result: evaluate.CompareGreater}}
		unchanged := r.async(txn)
		r.await(func() bool { return len(*r.deferred.Load()) > 0 })
		r.mu.Lock()
		rd := r.round
		r.mu.Unlock()
		r.handleConfirmation(rd, want)
		require.ErrorIs(t, (<-unchanged).err, want)
	}
	r.deferred.Store(nil)
	require.EqualValues(t, 2, r.mustDo(putInAllGroups("y")).Revision)
}

// TestRoundIsBounded checks the count and size limits on a batch of multi-group requests.
func TestRoundIsBounded(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	r.gate.closed.Store(true)
	first := r.async(putInAllGroups("x"))
	r.await(r.inRound)
	before := r.counts.rounds.Load()
	var answers []*call
	add := func(n, size int) {
		for range n {
			txn := putInAllGroups("y")
			txn.Failure = []evaluate.Op{put(keys[0], strings.Repeat("y", size))} // This counts towards the size, but is not run.
			c, err := r.enqueue(t.Context(), txn, evaluate.TableVersion{})
			require.NoError(t, err)
			answers = append(answers, c)
		}
	}
	add(maxRoundCalls+1, 1)
	add(5, maxRoundBytes/2)
	r.gate.open()
	require.NoError(t, (<-first).err)
	for i, c := range answers {
		<-c.done
		require.NoError(t, c.err)
		require.EqualValues(t, i+3, c.res.Revision)
	}
	require.EqualValues(t, len(answers)+2, r.line.Current())
	// The batches are: maxRoundCalls small requests; one small and two large; two large; one large.
	require.EqualValues(t, 4, r.counts.rounds.Load()-before)
}

// TestEpochEndsAtEachTxnStep ends the epoch at each step of a multi-group transaction. The caller is answered once, and
// in the next epoch the transaction has taken effect in all groups or in none.
func TestEpochEndsAtEachTxnStep(t *testing.T) {
	for _, c := range []struct {
		name string
		// reach advances the rig to the step at which the epoch ends.
		reach func(t *testing.T, r *rig)
		op    evaluate.Op
		// decided is set if the transaction has reached core's log.
		decided bool
	}{
		{name: "a group is not held yet", reach: func(t *testing.T, r *rig) {
			t.Helper()
			r.mu.Lock()
			defer r.mu.Unlock()
			require.NotZero(t, r.round.pendingCallbacks)
			require.False(t, r.round.groups.Has(mvcc.CoreGroup), "core comes last")
		}},
		{name: "the decision is not applied", decided: true, reach: func(t *testing.T, r *rig) {
			t.Helper()
			r.awaitReleasingSyncs(func() bool { return r.pastEvaluation() })
			id, _, err := r.stores[0].Decision()
			require.NoError(t, err)
			require.Zero(t, id)
		}},
		{name: "the completions are not applied", decided: true, reach: func(t *testing.T, r *rig) {
			t.Helper()
			r.awaitReleasingSyncs(func() bool { return r.applied(0).Revision >= 3 })
			for groupIndex := 1; groupIndex < len(r.stores); groupIndex++ {
				require.Less(t, r.applied(groupIndex).Revision, int64(3))
			}
		}},
		{name: "the epoch is not confirmed", op: &evaluate.Txn{
			Compare: []evaluate.Compare{{Key: []byte(keys[2]), Target: evaluate.CompareVersion, Result: evaluate.CompareLess}},
			Success: putInAllGroups("never").Success,
		}, reach: func(t *testing.T, r *rig) {
			t.Helper()
			r.awaitReleasingSyncs(func() bool { return len(*r.deferred.Load()) > 0 })
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newRig(t, engine.NewMem())
			defer r.stop()
			r.begin()
			r.deferred.Store(&[]func(){})
			r.gate.closed.Store(true)
			// Keep a put in flight in a group that the transaction touches.
			busy := r.async(put(keys[3], "busy"))
			r.await(func() bool { return r.gate.waiting.Load() > 0 })
			if c.op == nil {
				c.op = putInAllGroups("x")
			}
			multi := r.async(c.op)
			r.await(r.inRound)
			queued := r.async(putInAllGroups("queued"))
			r.await(func() bool { return r.queued() == 1 })
			c.reach(t, r)
			r.SetLeaderTerm(0)
			require.ErrorIs(t, (<-multi).err, group.ErrLeaderChanged)
			require.ErrorIs(t, (<-queued).err, group.ErrNotSequencer)
			for _, f := range *r.deferred.Load() {
				f() // The confirmation arrives after the epoch has ended.
			}
			r.gate.open()
			if a := <-busy; a.err != nil {
				require.ErrorIs(t, a.err, group.ErrLeaderChanged)
			}
			r.begin()
			got := r.getAll()
			if c.decided {
				require.Equal(t, repeatForAllKeys("x@3"), got)
			} else {
				require.Equal(t, []string{"none", "none", "none"}, got[:3])
			}
			require.Equal(t, r.line.Current(), r.line.Closed())
			rev := r.line.Current()
			require.Equal(t, rev+1, r.mustDo(putInAllGroups("next")).Revision)
			require.Equal(t, repeatForAllKeys(fmt.Sprintf("next@%d", rev+1)), r.getAll())
		})
	}
}

// pastEvaluation reports whether a batch of multi-group requests has been evaluated and is in flight.
func (r *rig) pastEvaluation() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.round != nil && len(r.round.effects) > 0
}

// TestEpochEndsDuringStartup ends epochs while the sequencer fences the groups, and while it completes earlier
// decisions.
func TestEpochEndsDuringStartup(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	r.begin()
	r.mustDo(put("core", "x"))
	r.gate.closed.Store(true)
	// The transaction will be decided, but this sequencer will not propose the completions.
	multi := r.async(putInAllGroups("y"))
	r.awaitReleasingSyncs(func() bool { return r.pastEvaluation() })
	r.SetLeaderTerm(0)
	require.ErrorIs(t, (<-multi).err, group.ErrLeaderChanged)

	// End an epoch while the sequencer is still fencing the groups.
	r.lead()
	r.settle(func() bool { return false })
	_, err := r.Do(t.Context(), putInAllGroups("z"), evaluate.TableVersion{})
	require.ErrorIs(t, err, group.ErrNotSequencer)
	r.SetLeaderTerm(0)
	// End an epoch while the sequencer is completing the transaction that was decided above.
	r.lead()
	r.awaitReleasingSyncs(func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.pendingCompletions > 0
	})
	_, err = r.Do(t.Context(), putInAllGroups("z"), evaluate.TableVersion{})
	require.ErrorIs(t, err, group.ErrNotSequencer)
	for range 2 {
		r.SetLeaderTerm(0)
	}
	require.EqualValues(t, 1, r.epochsEnded.Load(), "only one epoch had begun")
	r.gate.open()
	r.begin()
	require.Equal(t, repeatForAllKeys("y@3"), r.getAll())
	for groupIndex := range r.stores {
		require.EqualValues(t, 3, r.applied(groupIndex).Revision, "group %d has its effects once", groupIndex)
	}
	require.EqualValues(t, 4, r.mustDo(putInAllGroups("z")).Revision)
}

// TestPowerLostBetweenDecisionAndCompletion runs multi-group transactions, and loses power at every log sync. Each
// transaction must survive whole or not at all, and answered transactions must survive. After the restart, a logged
// decision must be completed before any request is served.
func TestPowerLostBetweenDecisionAndCompletion(t *testing.T) {
	type crash struct {
		fs    *engine.MemFS
		acked int64
	}
	var crashes []crash
	var acked atomic.Int64
	rng := rand.New(rand.NewPCG(1, 0))
	mem := engine.NewCrashableMem()
	r := newRig(t, mem)
	r.begin()
	r.gate.beforeSync = func() {
		n := acked.Load() // Load before the crash: writes that are acknowledged later need not survive.
		crashes = append(crashes, crash{mem.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: 25 * rng.IntN(5), RNG: rng}), n})
	}
	r.mustDo(&evaluate.LeaseGrant{ID: 7, TTL: 60})
	for i := int64(1); i <= 12; i++ {
		txn := putInAllGroups(fmt.Sprint(i))
		if i == 6 {
			require.NoError(t, r.state.Flush())
		}
		if i > 8 {
			// Attach the keys to a lease, so that the transaction also changes the lease's data in core.
			for _, op := range txn.Success {
				op.(*evaluate.Put).Lease = 7
			}
		}
		r.mustDo(txn)
		acked.Store(i)
	}
	r.stop()
	r.gate.beforeSync = nil
	counted := 0
	lost := 0
	for _, c := range crashes {
		r := newRig(t, c.fs)
		id, _, err := r.stores[0].Decision()
		require.NoError(t, err)
		for groupIndex := 1; groupIndex < len(r.stores); groupIndex++ {
			if r.applied(groupIndex).Completed < id {
				counted++
				break
			}
		}
		r.begin()
		value, rev, ok := strings.Cut(r.get(keys[0]), "@")
		n, _ := strconv.ParseInt(value, 10, 64)
		require.GreaterOrEqual(t, n, c.acked)
		if n > c.acked {
			lost++ // committed, but not yet acknowledged
		}
		require.Equal(t, repeatForAllKeys(r.get(keys[0])), r.getAll())
		if ok {
			require.Equal(t, fmt.Sprint(n+1), rev)
		}
		require.Equal(t, max(n+1, 1), r.line.Current())
		require.Equal(t, r.line.Current(), r.line.Closed())
		if n > 8 {
			attached, err := r.space.LeaseKeys(7)
			require.NoError(t, err)
			require.Len(t, attached, 4)
			require.Len(t, r.leases.Groups(7), 3)
		}
		require.Equal(t, n+2, r.mustDo(putInAllGroups("next")).Revision)
		require.Equal(t, repeatForAllKeys(fmt.Sprintf("next@%d", n+2)), r.getAll())
		r.stop()
	}
	t.Logf("%d crashes, %d with a decision to complete, %d with an unacknowledged transaction", len(crashes), counted, lost)
	require.Greater(t, counted, 5)
}

func TestDecisionEffects(t *testing.T) {
	for _, effects := range [][]evaluate.GroupEffects{
		nil,
		{{Group: 2, Effects: []byte("x")}},
		{{Group: 2, Effects: bytes.Repeat([]byte("x"), 300)}, {Group: 65535, Effects: []byte{}}, {Group: 3, Effects: []byte("y")}},
	} {
		data := encodeEffects(effects)
		got, err := decodeEffects(data)
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(effects), fmt.Sprint(got))
		if len(effects) == 1 {
			for n := 1; n < len(data); n++ {
				_, err := decodeEffects(data[:n])
				require.ErrorIs(t, err, errShortEffects, "the first %d bytes", n)
			}
		}
	}
	// The encoding is part of the log's format, and must not change.
	require.Equal(t, "\x02\x01x\xac\x02\x02yz", string(encodeEffects([]evaluate.GroupEffects{
		{Group: 2, Effects: []byte("x")}, {Group: 300, Effects: []byte("yz")},
	})))
	for _, data := range []string{"\x00\x01x", "\x80\x80\x04\x01x"} {
		_, err := decodeEffects([]byte(data))
		require.ErrorContains(t, err, "invalid group ID")
	}
}

func FuzzDecodeEffects(f *testing.F) {
	f.Add([]byte{})
	f.Add(encodeEffects([]evaluate.GroupEffects{{Group: 2, Effects: []byte("x")}, {Group: 300, Effects: []byte("yz")}}))
	f.Add([]byte("\x01\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"))
	f.Fuzz(func(t *testing.T, data []byte) {
		effects, err := decodeEffects(data)
		if err != nil {
			return
		}
		again, err := decodeEffects(encodeEffects(effects))
		require.NoError(t, err)
		require.Equal(t, effects, again)
	})
}

// TestAcknowledgedAfterEpochEnd ends the epoch while a change is being applied. The change must be acknowledged, and
// the member's current revision must include it.
func TestAcknowledgedAfterEpochEnd(t *testing.T) {
	r := newRig(t, engine.NewMem())
	defer r.stop()
	for _, op := range []evaluate.Op{put(keys[0], "x"), put(keys[3], "x"), putInAllGroups("x"), &evaluate.Txn{
		Compare: []evaluate.Compare{{Key: []byte(keys[0]), Target: evaluate.CompareVersion, Result: evaluate.CompareGreater}},
		Success: []evaluate.Op{put(keys[3], "y")},
	}} {
		r.begin()
		var ended atomic.Bool
		end := func(groupIndex int) {
			if groupIndex == 3 || !r.needs(op).Has(r.replicas[3].ID()) {
				r.line.End()
				ended.Store(true)
			}
		}
		r.onApplied.Store(&end)
		res := r.mustDo(op)
		r.onApplied.Store(nil)
		require.True(t, ended.Load())
		require.Zero(t, r.line.Epoch())
		require.Equal(t, res.Revision, r.line.Current())
		require.True(t, r.line.HasAppliedOwnChanges(r.all, res.Revision),
			"it can be read without the next sequencer")
		r.End()
	}
}
