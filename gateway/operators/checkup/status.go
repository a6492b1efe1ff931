package checkup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// These are the values of MemberStatus.Role. A member whose role is unknown counts as a voter.
const (
	RoleLeader   = "leader"
	RoleFollower = "follower"
	RoleVoter    = "voter"
	RoleLearner  = "learner"
	RoleMirror   = "mirror"
)

// These are the values of Quota.Kind.
const (
	KindStore = "store"
	KindGroup = "group"
	KindPlane = "control plane"
)

// Status is one member's view of the cluster. Its JSON is part of the Checkup service and of "pebbledash status -w json", so
// existing fields must not be changed or removed.
type Status struct {
	ClusterID string `json:"clusterID,omitempty"`
	// AnsweredBy is the ID of the member whose view this is.
	AnsweredBy string `json:"answeredBy,omitempty"`
	// IsBasic is set if the view has only the facts of etcd's API. See [BasicStatus].
	IsBasic bool           `json:"basic,omitempty"`
	Members []MemberStatus `json:"members"`
	Quotas  []Quota        `json:"quotas,omitempty"`
	// Held is nil if the caller is no administrator, and in a basic view.
	Held   []Held  `json:"held,omitzero"`
	Backup *Backup `json:"backup,omitempty"`
	Mirror *Mirror `json:"mirror,omitempty"`
	// Findings is sorted by urgency.
	Findings []Finding `json:"findings"`
	// Notes names the facts that are missing, and why.
	Notes []string `json:"notes,omitempty"`
}

// MemberStatus describes one member.
type MemberStatus struct {
	ID         string   `json:"id"`
	Name       string   `json:"name"`
	ClientURLs []string `json:"clientURLs,omitempty"`
	Role       string   `json:"role"`
	// IsReady is set if the member passes the checks of /readyz.
	IsReady bool `json:"ready"`
	// Absence is the reason why the member has not answered. If it is set, the fields below are zero.
	Absence string `json:"absence,omitempty"`
	// Release is empty in a basic view.
	Release  string `json:"release,omitempty"`
	Revision int64  `json:"revision,omitempty"`
	// Term is 0 if the member has not told its term and its leader.
	Term uint64 `json:"term,omitempty"`
	// Leader is the ID of the leader that the member knows, or empty.
	Leader string `json:"leader,omitempty"`
	// Reaches holds the IDs of the other members to which the member is connected. It is nil if they are unknown.
	Reaches        []string  `json:"reaches,omitzero"`
	DiskLeftBytes  uint64    `json:"diskLeftBytes,omitempty"`
	DiskTotalBytes uint64    `json:"diskTotalBytes,omitempty"`
	CertExpiry     time.Time `json:"certificateExpires,omitzero"`
}

// A Quota is the size and the limit of the store, of a raft group or of a control plane.
type Quota struct {
	Kind  string `json:"kind"`
	Name  string `json:"name,omitempty"`
	Bytes int64  `json:"bytes"`
	// QuotaBytes is 0 if there is no limit.
	QuotaBytes int64 `json:"quotaBytes"`
}

// Backup describes the last backup that a member has served.
type Backup struct {
	// Summary gives the fields below in words, by the clock of the member.
	Summary       string    `json:"summary"`
	Last          time.Time `json:"last,omitzero"`
	IsContinuous  bool      `json:"continuous"`
	LastRehearsal time.Time `json:"lastRehearsal,omitzero"`
}

// Mirror describes how a mirror follows its source.
type Mirror struct {
	// Source is empty if the caller is no administrator.
	Source string `json:"source"`
	// State is as in "pebbledash mirror status".
	State      string  `json:"state"`
	LagSeconds float64 `json:"lagSeconds"`
	// IsBehind is set if the mirror should be in step with its source, and is not.
	IsBehind bool `json:"behind"`
}

// Status asks all members, and returns the view of an administrator. Every fact in it is newer than the call.
func (m *Monitor) Status(ctx context.Context) (*Status, error) {
	c, err := m.newerCluster(ctx)
	if err != nil {
		return nil, err
	}
	own := m.cfg.Source.Status()
	now := m.cfg.Clock.Now()
	s := &Status{
		ClusterID: member.FormatID(own.ClusterID), AnsweredBy: member.FormatID(own.MemberID), Held: []Held{},
		Backup:   &Backup{Summary: c.DescribeBackup(now), Last: c.LastBackup, IsContinuous: c.Followed, LastRehearsal: c.Rehearsal.Last},
		Findings: slices.Clone(c.Findings), Quotas: m.quotas(),
	}
	if text := c.DescribeRehearsal(now); text != "" {
		s.Backup.Summary += "; " + text
	}
	if m.cfg.Mirror != nil {
		s.Mirror = m.cfg.Mirror()
	}
	if m.cfg.PlaneQuotas != nil {
		s.Quotas = append(s.Quotas, m.cfg.PlaneQuotas()...)
	}
	for i := range c.Members {
		row := c.Members[i].status(own.Leader)
		row.IsReady = row.IsReady && !c.isCorrupt
		if s.Mirror != nil {
			row.Role = RoleMirror
		}
		s.Members = append(s.Members, row)
		if r := c.Members[i].Report; r != nil {
			s.addReport(row.Name, r)
		}
	}
	s.Held = longestHeld(s.Held)
	return s, nil
}

// addReport adds the facts of a member's report that concern the whole cluster.
//
// REQUIRES: the store's quota is the first.
func (s *Status) addReport(name string, r *Report) {
	if r.isOfLastRelease() {
		s.Notes = append(s.Notes, name+" runs an older release, which does not tell its quota, its leader and the writes that it holds back.")
		return
	}
	s.Held = append(s.Held, r.Held...)
	if r.QuotaBytes != s.Quotas[0].QuotaBytes {
		s.Notes = append(s.Notes, fmt.Sprintf("%s has another quota: %s. The smallest quota stops the writes of all.", name, describeQuota(r.QuotaBytes)))
	}
}

// status returns the member's row. leader is the leader that the asking member knows.
func (m *Member) status(leader uint64) MemberStatus {
	row := MemberStatus{ID: member.FormatID(m.ID), Name: m.Name, ClientURLs: m.info.ClientURLs, Role: RoleVoter, Absence: m.AbsenceReason}
	if r := m.Report; r != nil {
		if !r.isOfLastRelease() {
			leader = r.Leader
			row.Reaches = []string{}
		}
		for _, id := range r.Reaches {
			row.Reaches = append(row.Reaches, member.FormatID(id))
		}
		row.IsReady = r.isReady()
		row.Release = r.Version
		row.Revision = r.Revision
		row.Term = r.Term
		row.DiskLeftBytes = r.DiskLeft
		row.DiskTotalBytes = r.DiskTotal
		row.CertExpiry = r.CertExpiry.UTC()
		row.setLeader(leader)
	}
	if m.info.IsLearner {
		row.Role = RoleLearner
	}
	return row
}

// setLeader notes the leader that the member knows, and the role that follows from it.
func (m *MemberStatus) setLeader(leader uint64) {
	if leader == 0 {
		return
	}
	m.Leader = member.FormatID(leader)
	m.Role = RoleFollower
	if m.Leader == m.ID {
		m.Role = RoleLeader
	}
}

// Restrict removes the details that only administrators may see. readable returns those of the given control planes that the
// user may read.
func (s *Status) Restrict(readable func([]route.Prefix) []route.Prefix) {
	var planes []route.Prefix
	for _, q := range s.Quotas {
		if q.Kind == KindPlane {
			planes = append(planes, route.Prefix(q.Name))
		}
	}
	planes = readable(planes)
	s.Quotas = slices.DeleteFunc(s.Quotas, func(q Quota) bool { return q.Kind == KindPlane && !slices.Contains(planes, route.Prefix(q.Name)) })
	s.Held = nil
	if s.Mirror != nil {
		s.Mirror.Source = ""
	}
	s.Notes = append(s.Notes, "Only administrators see the writes that are held back, and all control planes.")
	all := s.Findings
	s.Findings = nil
	for _, f := range all {
		s.Findings = addFinding(s.Findings, f.Restricted(), f.Members...)
	}
	for _, q := range s.Quotas {
		if f, isNearlyFull := TenantQuotaFinding(q.Name, q.Bytes, q.QuotaBytes); isNearlyFull && q.Kind == KindPlane {
			s.Findings = append(s.Findings, f)
		}
	}
}

// Self returns the member whose view this is. The result is zero if the member is not in its own list.
func (s *Status) Self() MemberStatus {
	if m := s.Member(s.AnsweredBy); m != nil {
		return *m
	}
	return MemberStatus{}
}

// Member returns the member with the given ID, or nil.
func (s *Status) Member(id string) *MemberStatus {
	if i := slices.IndexFunc(s.Members, func(m MemberStatus) bool { return m.ID == id }); i >= 0 {
		return &s.Members[i]
	}
	return nil
}

// Condition returns the member's readiness in words.
func (m *MemberStatus) Condition() string {
	if m.IsReady {
		return "ready"
	}
	return cmp.Or(m.Absence, "not ready")
}
