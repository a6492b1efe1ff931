package membership

import (
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Member IDs for the tests below.
const (
	localID        = 1
	removedID      = 2
	otherRemovedID = 3
)

// removalFixture has a Roster of two groups that do not run.
type removalFixture struct {
	*Roster
	t       *testing.T
	indexes [2]uint64
}

// newRemoval returns a fixture with two empty groups.
func newRemoval(t *testing.T, beforeFlush func()) *removalFixture {
	t.Helper()
	db, err := engine.Open(engine.Config{
		Dir: "state", CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		FS: engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
				beforeFlush()
			}
			return nil
		})),
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	replicas := new(replica.Set)
	for i := range 2 {
		g := mvcc.CoreGroup + mvcc.GroupID(i)
		store, err := mvcc.Open(db, g)
		require.NoError(t, err)
		replicas.All = append(replicas.All, &replica.Replica{GroupID: g, Store: store})
	}
	replicas.Core = replicas.All[0]
	env := node.New(node.Config{})
	env.Identify(identity.Identity{MemberID: localID}, "")
	return &removalFixture{Roster: NewRoster(env, replicas, link.NewNetwork(env, replicas, nil), db.Flush, nil), t: t}
}

// apply sets the voters of one group, and marks the given members as removed. Core has groupIndex 0.
func (r *removalFixture) apply(groupIndex int, voters []uint64, removed ...uint64) {
	r.t.Helper()
	row, err := proto.Marshal(&raftpb.ConfState{Voters: voters})
	require.NoError(r.t, err)
	b := r.replicas.All[groupIndex].Store.NewBatch()
	r.indexes[groupIndex]++
	require.NoError(r.t, b.Add(r.indexes[groupIndex], 1, nil))
	require.NoError(r.t, b.SetConfState(row))
	for _, id := range removed {
		require.NoError(r.t, b.SetMember(id, nil))
	}
	_, err = b.Commit()
	require.NoError(r.t, err)
}

// report tells the Roster that a group has applied entries, as the group's applier would.
func (r *removalFixture) report(groupIndex int) {
	assert.NoError(r.t, r.Reload(r.replicas.All[groupIndex].GroupID))
}

// TestConcurrentRemovals removes two members from core. While that change is being flushed to disk, a second group also
// removes one of the two. In the end, connections from both members must be refused.
func TestConcurrentRemovals(t *testing.T) {
	var r *removalFixture
	var others sync.WaitGroup
	r = newRemoval(t, sync.OnceFunc(func() {
		r.apply(1, []uint64{localID})
		var told atomic.Bool
		others.Go(func() {
			r.report(1)
			told.Store(true)
		})
		for i := 0; i < 10_000 && !told.Load(); i++ { // Bound the wait: r.report may block until the flush ends.
			runtime.Gosched()
		}
	}))
	r.apply(1, []uint64{localID, removedID})
	r.apply(0, []uint64{localID}, removedID, otherRemovedID)
	r.report(0)
	others.Wait()
	require.False(t, r.IsRefused(localID))
	require.True(t, r.IsRefused(otherRemovedID))
	require.True(t, r.IsRefused(removedID))
}

// TestRemovalFlushWaitsForAllGroups removes a member from core while another group needs its vote. The removal deletes
// the member's address, which the other group would need after a restart. So the removal must not be flushed to disk
// until both groups have removed the member.
func TestRemovalFlushWaitsForAllGroups(t *testing.T) {
	var flushes atomic.Int64
	r := newRemoval(t, func() { flushes.Add(1) })
	r.apply(1, []uint64{localID, removedID})
	r.apply(0, []uint64{localID}, removedID)
	r.report(0)
	require.False(t, r.IsRefused(removedID))
	require.Zero(t, flushes.Load())
	r.apply(1, []uint64{localID})
	r.report(1)
	require.True(t, r.IsRefused(removedID))
	require.Positive(t, flushes.Load())
}

// TestRemovalIsFlushedBeforeRefusal checks that a member's removal is flushed to disk before its connections are
// refused. The test readmits a second member at the same time. This catches code that flushes only when the number of
// refused members grows.
func TestRemovalIsFlushedBeforeRefusal(t *testing.T) {
	r := newRemoval(t, func() {})
	r.apply(1, []uint64{localID, removedID})
	r.apply(0, []uint64{localID}, removedID, otherRemovedID)
	r.report(0)
	require.False(t, r.IsRefused(removedID))
	require.True(t, r.IsRefused(otherRemovedID))
	r.apply(1, []uint64{localID, otherRemovedID})
	r.report(1)
	require.True(t, r.IsRefused(removedID))
	durable, err := r.replicas.All[1].Store.DurableApplied()
	require.NoError(t, err)
	require.Equal(t, r.indexes[1], durable.Index)
}
