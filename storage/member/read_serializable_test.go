package member

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/internal/leasing"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/parttest"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// stubMember has the read path of two groups. The test decides when the groups apply entries. No promise arrives.
type stubMember struct {
	*Member
	applied [2]mvcc.Applied
}

func newStubMember(t *testing.T) *stubMember {
	t.Helper()
	d := parttest.Open(t, revline.Config{})
	m := &stubMember{Member: &Member{env: d.Env, replicas: d.Replicas, seq: new(link.Sequencer), metrics: newMetrics(nil)}}
	m.leases = new(leasing.Leases)
	m.buildRequestPaths()
	for i, r := range d.Replicas.All {
		m.applied[i] = r.Store.Applied()
	}
	return m
}

// apply makes one group apply an entry with the given revision. Core has groupIndex 0.
func (m *stubMember) apply(groupIndex int, revision int64) {
	a := &m.applied[groupIndex]
	a.Index++
	a.Revision = max(a.Revision, revision)
	m.replicas.Line.Applied(m.replicas.All[groupIndex].GroupID, *a, &mvcc.Outcome{})
}

// When a sequencer's epoch ends, the member must not fall back behind the writes that it has acknowledged. Serializable
// reads must see these writes, and new watches must start after them.
func TestAcknowledgedWritesVisibleAfterEpoch(t *testing.T) {
	m := newStubMember(t)
	close(m.readiness.ready)
	for groupIndex := range m.applied {
		m.applied[groupIndex].Epoch = 1
		m.apply(groupIndex, 1)
	}
	require.True(t, m.replicas.Line.Begin(1))
	m.seq.SetLocal(true)
	pods := mvcc.GroupSet(0).With(mvcc.CoreGroup + 1)
	shown := func(groups mvcc.GroupSet) int64 {
		rev, err := m.reads.revision(t.Context(), groups, true)
		require.NoError(t, err)
		return rev
	}
	m.replicas.Line.Next(mvcc.CoreGroup)     // revision 2
	m.replicas.Line.Next(mvcc.CoreGroup + 1) // 3
	m.replicas.Line.Next(mvcc.CoreGroup)     // 4
	m.apply(0, 2)
	require.EqualValues(t, 2, shown(mvcc.OnlyCore))
	type answer struct {
		revision int64
		err      error
	}
	waits := make(chan answer, 1)
	m.replicas.Line.Next(mvcc.CoreGroup) // revision 5
	m.apply(0, 4)
	go func() {
		rev, err := m.reads.revision(t.Context(), pods, true)
		waits <- answer{rev, err}
	}()
	m.replicas.Line.End()
	// Revision 5 was in the log before the epoch ended, so it is still applied and acknowledged.
	m.apply(0, 5)
	require.EqualValues(t, 5, m.Revision())
	require.Equal(t, answer{2, nil}, <-waits, "revision 3 may still be applied, so the read must stay below it")
	m.seq.SetLocal(false)
	require.EqualValues(t, 5, shown(mvcc.OnlyCore))
	m.apply(1, 3)
	require.EqualValues(t, 5, shown(pods))
	require.EqualValues(t, 2, m.Closed())
}

// TestSerializableReadWithoutPromise stalls the closed revision by sending no promises. A serializable read of one
// group must nevertheless see everything that the group has applied.
func TestSerializableReadWithoutPromise(t *testing.T) {
	m := newStubMember(t)
	close(m.readiness.ready)
	m.env.TickInterval = time.Hour
	m.reads.closedStall = m.env.ElectionTimeout
	m.apply(0, 2)
	m.apply(1, 4)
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
