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
	s := m.backend.core.Status()
	r := m.backend.core.Replicas()
	return Status{
		ClusterID: m.id.ClusterID, MemberID: m.id.MemberID,
		Leader: s.Leader, Term: s.Term, Index: s.Commit, AppliedIndex: m.backend.core.AppliedIndex(),
		IsLearner: slices.Contains(r.Learners, m.id.MemberID),
		DBSize:    emptyDBSize + m.Bytes(),
	}
}

// emptyDBSize is the size of an empty etcd database. It keeps Status.DBSize above 0, because tools divide by that size.
const emptyDBSize = 20 << 10

// Leader returns the ID of core's leader, or 0 if none is known.
func (m *Member) Leader() uint64 { return m.backend.core.Status().Leader }

// IsCutOff reports whether the member has no contact with core's leader. If so, the member's state may be stale.
func (m *Member) IsCutOff() bool { return m.network.isCutOff() }

func (nw *network) isCutOff() bool {
	// Also check that the leader is reachable, because raft on a learner keeps reporting a dead leader.
	leader := nw.backend.core.Status().Leader
	return leader == 0 || nw.isUnreachable(leader)
}

// Term returns core's raft term.
func (m *Member) Term() uint64 { return m.backend.core.Status().Term }

// IsLearner reports whether the member is a learner.
func (m *Member) IsLearner() bool { return m.backend.core.IsLearner() }

// GroupBytes returns the uncompressed size of one group's stored versions. See [Member.Bytes] for all groups.
func (m *Member) GroupBytes(group mvcc.GroupID) int64 {
	return m.backend.replicas[group-mvcc.CoreGroup].store.Bytes()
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
	all := make([]GroupStatus, 0, len(m.backend.replicas))
	for _, r := range m.backend.replicas {
		first, _ := r.log.FirstIndex() // FirstIndex and LastIndex never fail.
		last, _ := r.log.LastIndex()
		all = append(all, GroupStatus{
			Name: r.name, Status: r.Status(), Replicas: r.Replicas(),
			Applied: r.AppliedIndex(), LogEntries: last + 1 - min(first, last+1), Bytes: r.store.Bytes(),
		})
	}
	return all
}

// Revision returns the greatest revision that clients may see.
func (m *Member) Revision() int64 { return m.backend.line.Current() }

// Closed returns the greatest revision r such that this member has applied every change up to r.
func (m *Member) Closed() int64 { return m.backend.line.Closed() }

// Compacted returns the compacted revision, or 0 if there never was a compaction.
func (m *Member) Compacted() int64 { return m.backend.space.Compacted() }

// Bytes returns the uncompressed size of all versions that no compaction has freed.
func (m *Member) Bytes() (n int64) { return m.backend.bytes() }
