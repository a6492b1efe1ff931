package member_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// batchListener is a group.Listener that waits for the requests of a batch.
type batchListener struct {
	sync.WaitGroup
	// onAnswer, if not nil, is called for every answered request.
	onAnswer func(*group.Proposal)
}

func (l *batchListener) Finished(ps []*group.Proposal) {
	for _, p := range ps {
		if l.onAnswer != nil {
			l.onAnswer(p)
		}
		l.Done()
	}
}

// submitBatch submits requests as one WriteBatch.
func (n *node) submitBatch(ctx context.Context, listener *batchListener, ops ...evaluate.Op) []*group.Proposal {
	n.c.t.Helper()
	all := n.NewWriteBatch()
	ps := make([]*group.Proposal, len(ops))
	for i, op := range ops {
		p := &group.Proposal{}
		p.Set(ctx, op, listener)
		// Retry, because the sequencer briefly refuses batches after its process has stalled, as can happen on a busy
		// machine.
		if add := func() bool { return all.Add(p) }; !add() {
			n.c.eventually(add, "the batch does not accept the request")
		}
		ps[i] = p
	}
	listener.Add(len(ops))
	all.Submit()
	return ps
}

// TestWriteBatchOnAnyMember checks that a write is readable on any member as soon as that member has answered it.
func TestWriteBatchOnAnyMember(t *testing.T) { simulate(t, testWriteBatchOnAnyMember) }

func testWriteBatchOnAnyMember(t *testing.T) {
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.Traced = true
	})
	leader := c.leader()
	for _, n := range c.nodes {
		var ops []evaluate.Op
		for i := range 200 {
			ops = append(ops, &evaluate.Put{Key: fmt.Append([]byte(groupKeys[i%4]), n.name, i), Value: fmt.Append(nil, i)})
		}
		var seen batchListener
		seen.onAnswer = func(p *group.Proposal) {
			res, err := p.Outcome()
			if err != nil || (n != leader && n.Closed() < res.Revision) {
				t.Errorf("%s: revision %d, error %v, closed revision %d", n.name, res.Revision, err, n.Closed())
			}
		}
		n.submitBatch(t.Context(), &seen, ops...)
		seen.Wait()
		for i, op := range ops {
			res, err := n.Read(t.Context(), &evaluate.Range{Key: op.(*evaluate.Put).Key}, true, evaluate.TableVersion{})
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint(i), string(res.KVs[0].Value))
		}

		// Test a put with a long answer, a transaction, and a multi-group transaction.
		key := []byte(groupKeys[0] + n.name + "0")
		long := strings.Repeat("x", 200_000)
		n.put(string(key), long)
		old := &evaluate.Put{Key: key, PrevKV: true}
		other := &evaluate.Put{Key: []byte(groupKeys[1] + n.name)}
		var changed batchListener
		trace := tracing.New(clock.Real{})
		ps := n.submitBatch(tracing.NewContext(t.Context(), trace), &changed, old, &evaluate.Txn{
			Compare: []evaluate.Compare{{Target: evaluate.CompareVersion, Key: key, Number: 3}},
			Success: []evaluate.Op{&evaluate.Put{Key: key}},
		})
		changed.Wait()
		if n != leader { // On the leader, WriteBatch.Add refuses a multi-group transaction.
			ps = append(ps, n.submitBatch(t.Context(), &changed, &evaluate.Txn{Success: []evaluate.Op{old, other}})...)
		}
		changed.Wait()
		var answers []evaluate.Result
		for _, p := range ps {
			res, err := p.Outcome()
			require.NoError(t, err)
			answers = append(answers, *res)
		}
		require.Len(t, answers[0].PrevKVs[0].Value, len(long))
		require.True(t, answers[1].Succeeded)
		_, forwarded := trace.At(tracing.Forwarded)
		_, returned := trace.At(tracing.Returned)
		_, ready := trace.At(tracing.Ready)
		require.Equal(t, [3]bool{n != leader, n != leader, n != leader}, [3]bool{forwarded, returned, ready})
	}
	c.requireSameData()
}

// TestWriteBatchDuringLeaderTransfer writes through every member while the leadership moves. A successful write must be
// applied exactly once. A refused write must have no effect.
func TestWriteBatchDuringLeaderTransfer(t *testing.T) {
	c := newCluster(t, 3, nil)
	var mu sync.Mutex
	outcomes := map[string]error{}
	var writers sync.WaitGroup
	over := make(chan struct{})
	for _, n := range c.nodes {
		answered := batchListener{onAnswer: func(p *group.Proposal) {
			_, err := p.Outcome()
			mu.Lock()
			defer mu.Unlock()
			outcomes[string(p.Op.(*evaluate.Put).Key)] = err
		}}
		writers.Go(func() {
			for batch := 0; ; batch++ {
				select {
				case <-over:
					return
				default:
				}
				var ops []evaluate.Op
				for i := range 20 {
					ops = append(ops, &evaluate.Put{Key: fmt.Appendf([]byte(groupKeys[i%4]), "%s-%d-%d", n.name, batch, i)})
				}
				n.submitBatch(t.Context(), &answered, ops...)
				answered.Wait()
			}
		})
	}
	had := func(want error) (n int) {
		mu.Lock()
		defer mu.Unlock()
		for _, err := range outcomes {
			if errors.Is(err, want) || (want == nil && err == nil) {
				n++
			}
		}
		return n
	}
	for refused := 0; refused < 3; refused++ {
		before := had(group.ErrNotSequencer)
		for had(group.ErrNotSequencer) == before {
			leader := c.leader()
			for _, n := range c.nodes {
				if n != leader && leader.MoveLeader(t.Context(), n.id()) == nil {
					break
				}
			}
		}
		done := had(nil)
		c.eventually(func() bool { return had(nil) > done }, "no write succeeded after the transfer")
	}
	close(over)
	writers.Wait()

	n := c.nodes[0]
	_, err := n.ReadIndex(t.Context())
	require.NoError(t, err)
	for key, outcome := range outcomes {
		res, err := n.Read(t.Context(), &evaluate.Range{Key: []byte(key)}, true, evaluate.TableVersion{})
		require.NoError(t, err)
		switch {
		case outcome == nil:
			require.Len(t, res.KVs, 1, key)
			require.Equal(t, int64(1), res.KVs[0].Version, key)
		case errors.Is(outcome, group.ErrNotSequencer):
			require.Empty(t, res.KVs, "%s had no effect", key)
		default:
			require.ErrorIs(t, outcome, group.ErrLeaderChanged, key)
		}
	}
	c.requireSameData()
}

// TestAbandonedWritesAreDropped stalls the disk of a member that forwards writes to the sequencer. The member cannot
// apply the writes, so it must hold back their answers. When callers give up, it must free their writes.
func TestAbandonedWritesAreDropped(t *testing.T) {
	var stalls atomic.Bool
	release := make(chan struct{})
	goOn := sync.OnceFunc(func() { close(release) })
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		if cfg.Name != "c" {
			return
		}
		cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			syncs := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSyncTo
			if syncs && stalls.Load() && strings.HasPrefix(op.Path, "data/raft/") {
				<-release
			}
			return nil
		}))
	})
	t.Cleanup(goOn) // must run before the members are closed
	behind := c.nodes[2]
	c.eventually(func() bool {
		leader := c.leader()
		return leader != behind || (leader.MoveLeader(t.Context(), c.nodes[0].id()) == nil && c.leader() != behind)
	}, "the lead does not move")
	stalls.Store(true)

	// Count the writes that succeed. Some may fail, because the other members may elect a new leader meanwhile.
	var told atomic.Int64
	shown := batchListener{onAnswer: func(p *group.Proposal) {
		if _, err := p.Outcome(); err == nil {
			told.Add(1)
		}
	}}
	var ps []*group.Proposal
	c.eventually(func() bool {
		if behind.UnappliedWrites() >= 100 {
			return true
		}
		for _, key := range groupKeys {
			ps = append(ps, behind.submitBatch(t.Context(), &shown, &evaluate.Put{Key: fmt.Append([]byte(key), len(ps))})...)
		}
		return false
	}, "the sequencer does not answer")
	stay := 0
	for i, p := range ps {
		if i%10 == 0 {
			stay++
			continue
		}
		p.GiveUp()
	}
	require.LessOrEqual(t, behind.UnappliedWrites(), 2*stay+1)
	require.Zero(t, told.Load())
	stalls.Store(false)
	goOn()
	c.eventually(func() bool { return told.Load() > 0 && behind.UnappliedWrites() == 0 }, "the pending writes were not answered")
	c.requireSameData()
}

// TestDoForwards calls Do on a member that is not the sequencer, and checks two things:
//   - Once Do has returned, the change is readable on that member. This case uses a large answer.
//   - If the context has already ended, neither Do nor a WriteBatch sends the request.
func TestDoForwards(t *testing.T) { simulate(t, testDoForwards) }

func testDoForwards(t *testing.T) {
	c := newCluster(t, 3, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.Traced = true
	})
	n := c.nodes[0]
	if n == c.leader() {
		n = c.nodes[1]
	}
	long := strings.Repeat("x", 200_000)
	n.put("a/1", long)
	res := n.do(&evaluate.DeleteRange{Key: []byte("a/"), End: []byte("a0"), PrevKV: true})
	require.Len(t, res.PrevKVs, 1)
	require.Len(t, res.PrevKVs[0].Value, len(long))
	require.GreaterOrEqual(t, n.Closed(), res.Revision)

	ended, cancel := context.WithCancel(t.Context())
	cancel()
	trace := tracing.New(clock.Real{})
	_, err := n.Do(tracing.NewContext(ended, trace), &evaluate.Put{Key: []byte("a/2")}, evaluate.TableVersion{})
	require.ErrorIs(t, err, context.Canceled)
	_, sent := trace.At(tracing.Forwarded)
	require.False(t, sent)
	var batch batchListener
	p := n.submitBatch(ended, &batch, &evaluate.Put{Key: []byte("a/2")})[0]
	batch.Wait()
	_, err = p.Outcome()
	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, res.Revision+1, n.put("a/3", ""))
}
