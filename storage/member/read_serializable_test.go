package member

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

// stubMember has two groups. The test decides when the groups apply entries, and when the sequencer's promises arrive.
type stubMember struct {
	*Member
	core    *mvcc.Store
	applied [2]mvcc.Applied
	// onPublish is called for each publication. May be nil.
	onPublish func(revision int64)
}

func newStubMember(t *testing.T) *stubMember {
	t.Helper()
	db, err := engine.Open(engine.Config{
		Dir: "state", FS: engine.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	routes, err := route.Parse("pods#pods", "/registry")
	require.NoError(t, err)
	m := &stubMember{Member: newMember(Config{})}
	stores := map[mvcc.GroupID]*mvcc.Store{}
	cfg := revline.Config{Sink: m, OnAdvance: m.compactions.Advance}
	for i, g := range routes.Groups() {
		stores[g.ID], err = mvcc.Open(db, g.ID)
		require.NoError(t, err)
		stores[g.ID].DeferCompactions()
		m.applied[i] = mvcc.Applied{Index: 1, Revision: 1}
		cfg.Groups, cfg.Applied = append(cfg.Groups, g.ID), append(cfg.Applied, m.applied[i])
	}
	m.core = stores[mvcc.CoreGroup]
	m.replicas.Space, m.replicas.Line = keyspace.New(routes, stores), revline.New(cfg)
	return m
}

// Publish implements revline.Sink.
func (m *stubMember) Publish(_ []*mvccpb.Event, revision int64) {
	if m.onPublish != nil {
		m.onPublish(revision)
	}
}

// PublishBulk implements revline.Sink.
func (m *stubMember) PublishBulk(events []*mvccpb.Event, _ []mvcc.Span, revision int64) {
	m.Publish(events, revision)
}

// Restored implements revline.Sink.
func (m *stubMember) Restored(int64) {}

// apply makes one group apply an entry with the given revision. Core has groupIndex 0.
func (m *stubMember) apply(groupIndex int, revision int64, out *mvcc.Outcome) {
	a := &m.applied[groupIndex]
	a.Index++
	a.Revision = max(a.Revision, revision)
	observer{m.Member, groupIndex}.Applied(a.Index, out)
	m.replicas.Line.Applied(mvcc.CoreGroup+mvcc.GroupID(groupIndex), *a, out)
	for _, rev := range out.Compactions {
		observer{m.Member, groupIndex}.Compacted(rev)
	}
}

// applyCompactions applies a compaction in the core group for each of the given revisions.
func (m *stubMember) applyCompactions(revisions ...int64) {
	for _, rev := range revisions {
		m.apply(0, 0, &mvcc.Outcome{Compactions: []int64{rev}, Compacted: rev})
	}
}

// promise imitates a promise from the sequencer. It closes the given revision at the groups' current applied indexes.
func (m *stubMember) promise(closed int64) {
	m.replicas.Line.AddPromise(revline.Promise{
		Closed: closed, Indexes: []uint64{m.applied[0].Index, m.applied[1].Index},
	})
}

// When a sequencer's epoch ends, the member must not fall back behind the writes that it has acknowledged. Serializable
// reads must see these writes, and new watches must start after them.
func TestAcknowledgedWritesVisibleAfterEpoch(t *testing.T) {
	m := newStubMember(t)
	close(m.readiness.ready)
	for groupIndex := range m.applied {
		m.applied[groupIndex].Epoch = 1
		m.apply(groupIndex, 1, &mvcc.Outcome{})
	}
	require.True(t, m.replicas.Line.Begin(1))
	m.seq.IsLocal.Store(true)
	pods := mvcc.GroupSet(0).With(mvcc.CoreGroup + 1)
	shown := func(groups mvcc.GroupSet) int64 {
		rev, err := m.reads.revision(t.Context(), groups, true)
		require.NoError(t, err)
		return rev
	}
	m.replicas.Line.Next(mvcc.CoreGroup)     // revision 2
	m.replicas.Line.Next(mvcc.CoreGroup + 1) // 3
	m.replicas.Line.Next(mvcc.CoreGroup)     // 4
	m.apply(0, 2, &mvcc.Outcome{})
	require.EqualValues(t, 2, shown(mvcc.OnlyCore))
	type answer struct {
		revision int64
		err      error
	}
	waits := make(chan answer, 1)
	m.replicas.Line.Next(mvcc.CoreGroup) // revision 5
	m.apply(0, 4, &mvcc.Outcome{})
	go func() {
		rev, err := m.reads.revision(t.Context(), pods, true)
		waits <- answer{rev, err}
	}()
	m.replicas.Line.End()
	// Revision 5 was in the log before the epoch ended, so it is still applied and acknowledged.
	m.apply(0, 5, &mvcc.Outcome{})
	require.EqualValues(t, 5, m.Revision())
	require.Equal(t, answer{2, nil}, <-waits, "revision 3 may still be applied, so the read must stay below it")
	m.seq.IsLocal.Store(false)
	require.EqualValues(t, 5, shown(mvcc.OnlyCore))
	m.apply(1, 3, &mvcc.Outcome{})
	require.EqualValues(t, 5, shown(pods))
	require.EqualValues(t, 2, m.Closed())
}

// TestSerializableReadWithoutPromise stalls the closed revision by sending no promises. A serializable read of one
// group must nevertheless see everything that the group has applied.
func TestSerializableReadWithoutPromise(t *testing.T) {
	m := newStubMember(t)
	close(m.readiness.ready)
	m.env.TickInterval, m.env.ElectionTicks = time.Hour, 10
	m.reads.closedStall = m.env.ElectionTimeout
	m.apply(0, 2, &mvcc.Outcome{})
	m.apply(1, 4, &mvcc.Outcome{})
	m.replicas.Line.ObserveRevision(5)
	pods := mvcc.GroupSet(0).With(mvcc.CoreGroup + 1)
	for groups, want := range map[mvcc.GroupSet]int64{pods: 4, mvcc.OnlyCore: 2, pods | mvcc.OnlyCore: 2} {
		rev, err := m.reads.revision(t.Context(), groups, true)
		require.NoError(t, err)
		require.Equal(t, want, rev)
	}
}

// A member can be unable to serve reads while it catches up from raft snapshots. It must pass the liveness check during
// that time, because a restart would not help.
func TestLivenessDuringSnapshotCatchUp(t *testing.T) {
	m := newStubMember(t)
	m.replicas.Space.SetCompacted(10)
	require.Less(t, m.Closed(), m.Compacted())
	require.NoError(t, m.Alive([]byte("health")))
}
