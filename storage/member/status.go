package member

import (
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Status describes the member.
type Status struct {
	ClusterID, MemberID uint64
	// Leader is the member that leads the core group, or 0 if none is known.
	Leader uint64
	Term   uint64
	// Index is core's last committed raft index. AppliedIndex is its last applied index.
	Index, AppliedIndex uint64
	// DBSize is the size to which the quota applies: the uncompressed size of all uncompacted versions, plus a fixed
	// overhead. It is not the size on disk. Clients see it as both dbSize and dbSizeInUse.
	DBSize    int64
	IsLearner bool
}

// Status describes the member as it is now.
func (m *Member) Status() Status {
	s := m.replicas.Core.Status()
	r := m.replicas.Core.Replicas()
	return Status{
		ClusterID: m.env.ID.ClusterID, MemberID: m.env.ID.MemberID,
		Leader: s.Leader, Term: s.Term, Index: s.Commit, AppliedIndex: m.replicas.Core.AppliedIndex(),
		IsLearner: slices.Contains(r.Learners, m.env.ID.MemberID),
		DBSize:    emptyDBSize + m.Bytes(),
	}
}

// emptyDBSize is the size of an empty etcd database. It keeps Status.DBSize above 0, because tools divide by that size.
const emptyDBSize = 20 << 10

// Leader returns the ID of core's leader, or 0 if none is known.
func (m *Member) Leader() uint64 { return m.replicas.Core.Status().Leader }

// IsCutOff reports whether the member has no contact with core's leader. If so, the member's state may be stale.
func (m *Member) IsCutOff() bool { return m.network.IsCutOff() }

// Term returns core's raft term.
func (m *Member) Term() uint64 { return m.replicas.Core.Status().Term }

// IsLearner reports whether the member is a learner.
func (m *Member) IsLearner() bool { return m.replicas.Core.IsLearner() }

// GroupBytes returns the uncompressed size of one group's stored versions. See [Member.Bytes] for all groups.
func (m *Member) GroupBytes(group mvcc.GroupID) int64 {
	return m.replicas.All[group-mvcc.CoreGroup].Store.Bytes()
}

// GroupStatus describes a raft group as this member sees it.
type GroupStatus struct {
	Name string
	group.Status
	group.Replicas
	Applied    uint64
	LogEntries uint64
	// Bytes is the uncompressed size of all versions in the group, excluding compacted ones.
	Bytes int64
}

// Groups describes all groups, core first.
func (m *Member) Groups() []GroupStatus {
	all := make([]GroupStatus, 0, len(m.replicas.All))
	for _, r := range m.replicas.All {
		first, _ := r.Log.FirstIndex() // FirstIndex and LastIndex never fail.
		last, _ := r.Log.LastIndex()
		all = append(all, GroupStatus{
			Name: r.Name, Status: r.Status(), Replicas: r.Replicas(),
			Applied: r.AppliedIndex(), LogEntries: last + 1 - min(first, last+1), Bytes: r.Store.Bytes(),
		})
	}
	return all
}

// Revision returns the greatest revision that clients may see.
func (m *Member) Revision() int64 { return m.replicas.Line.Current() }

// Closed returns the greatest revision r such that this member has applied every change up to r.
func (m *Member) Closed() int64 { return m.replicas.Line.Closed() }

// Compacted returns the compacted revision, or 0 if there never was a compaction.
func (m *Member) Compacted() int64 { return m.replicas.Space.Compacted() }

// Bytes returns the uncompressed size of all versions that no compaction has freed.
func (m *Member) Bytes() (n int64) { return m.replicas.Bytes() }

// Err returns the failure that has stopped the member, or nil.
func (m *Member) Err() error { return m.env.Err() }

// IsConnected reports whether this member is connected to the member with the given ID.
func (m *Member) IsConnected(id uint64) bool { return m.network.IsConnected(id) }
