package checkup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// An Answer is the result of asking one endpoint. Either Status or Err is set.
type Answer struct {
	Endpoint string
	Status   *Status
	Err      error
}

// A Verdict is the result of "pebbledash status". The rule for the JSON of [Status] applies to it.
type Verdict struct {
	// NeedsAttention is set if there is a finding.
	NeedsAttention bool `json:"needsAttention"`
	// IsReady is set if WaitsFor is empty.
	IsReady bool `json:"ready"`
	// MayStopOne is set if the cluster is ready, and has enough voters to serve without any one of them.
	MayStopOne bool `json:"mayStopOne"`
	// WaitsFor holds the reasons why no member should be stopped now.
	WaitsFor []string `json:"waitsFor,omitempty"`
	Status
}

// minSpareVoters is the smallest number of voters of which one may be stopped.
const minSpareVoters = 3

// BestView returns the view that tells most about the cluster, or nil if no endpoint has answered.
func BestView(answers []Answer) (best *Status) {
	rank := func(s *Status) (n int) {
		// A member with a leader has a recent list of members. Its readiness counts last.
		for _, isBetter := range []bool{s.Self().Leader != "", !s.IsBasic, s.Self().IsReady} {
			n *= 2
			if isBetter {
				n++
			}
		}
		return n
	}
	for _, a := range answers {
		if a.Status != nil && (best == nil || rank(a.Status) > rank(best)) {
			best = a.Status
		}
	}
	return best
}

// Conclude combines the answers. It takes over the views in them.
func Conclude(answers []Answer) *Verdict {
	v := &Verdict{}
	if best := BestView(answers); best != nil {
		v.Status = *best
	}
	for _, a := range answers {
		if a.Status != nil {
			v.addView(a.Endpoint, a.Status)
		}
	}
	for _, a := range answers {
		if a.Status == nil {
			v.addFailure(a.Endpoint, a.Err)
		}
	}
	for _, m := range v.Members {
		if v.IsBasic && m.Absence != "" {
			v.Findings = addFinding(v.Findings, downFinding(), m.Name)
		}
	}
	sortFindings(v.Findings)
	v.Members = append([]MemberStatus{}, v.Members...) // JSON must have a list, even if it is empty.
	v.Findings = append([]Finding{}, v.Findings...)
	v.WaitsFor = v.obstacles()
	v.NeedsAttention = len(v.Findings) > 0
	v.IsReady = len(v.WaitsFor) == 0
	v.MayStopOne = v.IsReady && v.NumVoters() >= minSpareVoters
	return v
}

// addView adds a member's own account, if the best view lacks it.
func (v *Verdict) addView(endpoint string, other *Status) {
	self := other.Self()
	m := v.Member(other.AnsweredBy)
	if other.ClusterID != v.ClusterID || m == nil {
		v.Findings = append(v.Findings, Finding{
			Level: Bad, BlocksStop: true,
			Summary: fmt.Sprintf("%s is no member of this cluster: it has the ID %s in cluster %s.", endpoint, other.AnsweredBy, other.ClusterID),
			Advice:  "Correct --endpoints. If clients use these endpoints together, they see two stores: stop the member that does not belong.",
		})
		return
	}
	if m.Absence == "" || self.ID == "" || self.Absence != "" {
		return
	}
	self.Name = m.Name
	self.ClientURLs = m.ClientURLs
	// A member that is cut off from the best view's member keeps its finding, and is not ready.
	self.IsReady = self.IsReady && v.IsBasic
	*m = self
	for _, f := range other.Findings {
		if slices.Contains(f.Members, other.Self().Name) {
			v.Findings = addFinding(v.Findings, f, m.Name)
		}
	}
}

// addFailure accounts for an endpoint that has not answered.
func (v *Verdict) addFailure(endpoint string, err error) {
	i := slices.IndexFunc(v.Members, func(m MemberStatus) bool { return m.IsAt(endpoint) })
	switch {
	case v.AnsweredBy == "":
		v.Findings = append(v.Findings, Finding{Level: Bad, Summary: endpoint + " gives no status.", Advice: err.Error()})
	case i >= 0 && v.Members[i].IsReady:
		v.Findings = append(v.Findings, Finding{
			Level: Warn, BlocksStop: true, Members: []string{v.Members[i].Name},
			Summary: "The member runs, but does not answer at " + endpoint + ".", Advice: err.Error(),
		})
	default:
		// The endpoint may be that of a retired member. An absent member has its finding already.
		v.Notes = append(v.Notes, fmt.Sprintf("%s: %v", endpoint, err))
	}
}

// IsAt reports whether the member advertises an endpoint, with or without its scheme.
func (m *MemberStatus) IsAt(endpoint string) bool {
	endpoint = strings.TrimSuffix(endpoint, "/")
	return slices.ContainsFunc(m.ClientURLs, func(u string) bool { return u == endpoint || strings.HasSuffix(u, "://"+endpoint) })
}

// obstacles returns the reasons why no member should be stopped now. Other findings are no reason, because a restart may be their
// remedy.
func (v *Verdict) obstacles() (all []string) {
	if len(v.Members) == 0 {
		return []string{"no member answers"}
	}
	for _, m := range v.Members {
		if !m.IsReady {
			all = append(all, m.Name+": "+m.Condition())
		}
	}
	if v.Mirror != nil && v.Mirror.IsBehind {
		all = append(all, "the mirror is not in step: "+v.Mirror.State)
	}
	for _, f := range v.Findings {
		if f.blocksStop() {
			all = append(all, strings.TrimSuffix(f.Headline(), "."))
		}
	}
	return all
}

// NumVoters returns the number of members that are no learners.
func (v *Verdict) NumVoters() (n int) {
	for _, m := range v.Members {
		if m.Role != RoleLearner {
			n++
		}
	}
	return n
}

// NameOf returns the name of the member with the given ID, or else that ID.
func (v *Verdict) NameOf(id string) string {
	return cmp.Or(v.Member(id), &MemberStatus{Name: id}).Name
}
