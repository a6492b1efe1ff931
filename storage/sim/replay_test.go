package sim_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// oneLease is a Target that has only lease 7.
type oneLease struct {
	sim.Target
	ttl, compacted int64
}

func (l oneLease) Compacted() int64                     { return l.compacted }
func (oneLease) Leases() ([]int64, error)               { return []int64{7}, nil }
func (l oneLease) Lease(int64) (int64, [][]byte, error) { return l.ttl, nil, nil }

// A crash can leave the outcome of a lease request unknown. Model.Adopt must copy the TTL of such a lease from the
// store, and leave other leases unchanged.
func TestAdoptCopiesTTL(t *testing.T) {
	for uncertain, want := range map[bool]int64{true: 200, false: 100} {
		m := sim.NewModel()
		_, err := m.Do(&evaluate.LeaseGrant{ID: 7, TTL: 100})
		require.NoError(t, err)
		require.NoError(t, m.Adopt(oneLease{ttl: 200}, func(int64) bool { return uncertain }))
		ttl, _, err := m.Lease(7)
		require.NoError(t, err)
		require.Equal(t, want, ttl)
	}
}

// modelWithOverwrittenKey returns a model in which one key was put at revisions 2 and 3.
func modelWithOverwrittenKey(t *testing.T) *sim.Model {
	t.Helper()
	m := sim.NewModel()
	for range 2 {
		_, err := m.Do(&evaluate.Put{Key: []byte("k")})
		require.NoError(t, err)
	}
	return m
}

// A store may compact, and then crash before it answers. Compaction changes the result of HashKV. So the model must
// accept the new hash once Model.Adopt has copied the store's compacted revision.
func TestAdoptRecordsCompaction(t *testing.T) {
	store := modelWithOverwrittenKey(t)
	m := modelWithOverwrittenKey(t)
	_, err := store.Do(&evaluate.Compact{Revision: 3})
	require.NoError(t, err)
	hash, err := store.HashKV(0)
	require.NoError(t, err)
	require.False(t, m.IsHashKV(0, hash))
	require.NoError(t, m.Adopt(oneLease{compacted: 3}, func(int64) bool { return false }))
	require.True(t, m.IsHashKV(0, hash))
}

// A compaction gets no answer because of a crash, and a read fails with ErrCompacted. This is valid only if the
// compaction began before the read ended, and survived the crash.
func TestReplayUnansweredCompaction(t *testing.T) {
	run := func(begin, kept int64) error {
		return (&sim.Replay{Model: modelWithOverwrittenKey(t), UpTo: 4, Compacted: kept, Calls: []*sim.Call{
			{Worker: 0, Op: &evaluate.Compact{Revision: 3}, Unknown: true, Begin: begin, End: 9},
			{Worker: 1, Op: &evaluate.Range{Key: []byte("k"), Revision: 2}, Err: mvcc.ErrCompacted, Begin: 2, End: 3},
			{Worker: 1, Op: &evaluate.Put{Key: []byte("k")}, Result: evaluate.Result{Revision: 4}, Begin: 5, End: 6},
		}}).Run()
	}
	require.NoError(t, run(1, 3))
	require.Error(t, run(1, 0), "the store has lost the compaction")
	require.Error(t, run(4, 3), "the compaction began after the read")
}

// An unanswered transaction reads a revision that another call compacts. The transaction may have taken effect only if it
// began before the compaction was answered.
func TestReplayUnansweredWriteDuringCompaction(t *testing.T) {
	txn := &evaluate.Txn{Success: []evaluate.Op{&evaluate.Range{Key: []byte("k"), Revision: 2}, &evaluate.Put{Key: []byte("k")}}}
	store := modelWithOverwrittenKey(t)
	_, err := store.Do(txn)
	require.NoError(t, err)
	eventsAt := func(revision int64) ([]*mvccpb.Event, error) {
		return store.Changes([]byte{0}, []byte{0}, revision, revision)
	}
	run := func(begin int64) (*sim.Model, error) {
		m := modelWithOverwrittenKey(t)
		return m, (&sim.Replay{Model: m, UpTo: 4, Compacted: 3, EventsAt: eventsAt, Calls: []*sim.Call{
			{Worker: 0, Op: &evaluate.Compact{Revision: 3}, Result: evaluate.Result{Revision: 3}, Begin: 2, End: 3},
			{Worker: 1, Op: txn, Unknown: true, Begin: begin, End: 9},
		}}).Run()
	}
	m, err := run(1)
	require.NoError(t, err)
	require.EqualValues(t, 4, m.Revision())
	require.EqualValues(t, 3, m.Compacted())
	_, err = run(4)
	require.ErrorContains(t, err, "no recorded call produces these events of revision 4")
}

// Replay rolls back a call whose answer differs from the model's. A rolled-back compaction must not affect which hashes
// the model accepts.
func TestReplayRollsBackCompaction(t *testing.T) {
	store := modelWithOverwrittenKey(t)
	m := modelWithOverwrittenKey(t)
	compact := &evaluate.Compact{Revision: 2}
	put := &evaluate.Put{Key: []byte("k")}
	require.Error(t, (&sim.Replay{Model: m, UpTo: 3, Calls: []*sim.Call{
		{Op: compact, Err: mvcc.ErrCompacted, Begin: 1, End: 2},
	}}).Run())
	do := func(m *sim.Model, ops ...evaluate.Op) {
		for _, op := range ops {
			_, err := m.Do(op)
			require.NoError(t, err)
		}
	}
	do(store, compact, put)
	do(m, put, &evaluate.Compact{Revision: 4})
	hash, err := store.HashKV(4)
	require.NoError(t, err)
	require.False(t, m.IsHashKV(4, hash), "the model was never compacted at revision 2")
}
