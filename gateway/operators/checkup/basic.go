package checkup

import (
	"cmp"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/member"
)

// BasicStatus returns the view of a member that has answered only through etcd's API. It describes no other member. members
// may be nil, and hasRead reports whether the member has answered a linearizable read.
func BasicStatus(st *pb.StatusResponse, members []*pb.Member, hasRead bool) *Status {
	id := st.GetHeader().GetMemberId()
	s := &Status{
		ClusterID: member.FormatID(st.GetHeader().GetClusterId()), AnsweredBy: member.FormatID(id), IsBasic: true,
		Quotas: []Quota{{Kind: KindStore, Bytes: st.DbSize, QuotaBytes: max(0, st.DbSizeQuota)}},
	}
	if !slices.ContainsFunc(members, func(m *pb.Member) bool { return m.ID == id }) {
		members = append(members, &pb.Member{ID: id})
	}
	for _, m := range members {
		row := MemberStatus{ID: member.FormatID(m.ID), ClientURLs: m.ClientURLs, Role: RoleVoter, Absence: absenceNoAnswer}
		row.Name = cmp.Or(m.Name, row.ID)
		if m.IsLearner {
			row.Role = RoleLearner
		}
		s.Members = append(s.Members, row)
	}
	slices.SortStableFunc(s.Members, func(a, b MemberStatus) int { return cmp.Compare(a.Name, b.Name) })
	self := s.Member(s.AnsweredBy)
	self.Absence = ""
	self.Revision = st.GetHeader().GetRevision()
	self.Term = st.RaftTerm
	self.setLeader(st.Leader)
	switch {
	case st.IsLearner:
		self.Role = RoleLearner
		s.Findings = addFinding(s.Findings, learnerFinding(), self.Name)
	case st.Leader == 0:
		s.Findings = addFinding(s.Findings, noLeaderFinding(), self.Name)
	case !hasRead:
		s.Findings = addFinding(s.Findings, slowReadFinding(), self.Name)
	default:
		self.IsReady = true
	}
	s.Findings = append(s.Findings, quotaFindings(s.Quotas)...)
	for _, text := range st.Errors {
		switch {
		case strings.Contains(text, alarm.NoSpace.String()):
			s.Findings = addFinding(s.Findings, noSpaceFinding())
		case strings.Contains(text, alarm.Corrupt.String()):
			self.IsReady = false
			s.Findings = addFinding(s.Findings, Finding{Level: Bad, BlocksStop: true, Summary: "The members' data differs.", Advice: differAdvice})
		}
	}
	return s
}
