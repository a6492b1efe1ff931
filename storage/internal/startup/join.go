package startup

import (
	"fmt"
	"net/url"
	"slices"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// This file decides for an empty member with --join. It takes the steps of a repair, even if no cluster lists it.

// AsksToJoin reports whether a member with the given verdict may ask for a place that it has never had.
func (in *Intent) AsksToJoin(v *datadir.Verdict) bool {
	return (len(in.JoinURLs) > 0 || v.AwaitsRestore) && v.Harm == datadir.Emptied
}

// join decides for an empty directory without a verdict.
func (s *Situation) join() Step {
	urls := s.peerURLs()
	switch {
	case len(urls) == 0:
		return refusef("%s contains no member data, and --join names only this member: add the peer URL of a running member, "+
			"or check --data-dir; a member with --join never founds a cluster", s.Dir.Path)
	case s.Peers == nil:
		return Step{Action: Ask, URLs: urls}
	}
	v := datadir.Verdict{Harm: datadir.Emptied, MayBeNew: true, Cause: "this member started without data"}
	if step, ok := s.checkJoin(); ok {
		step.Verdict = &v
		return step
	}
	running, _ := s.Peers.Best(s.URLs)
	if former, found := s.Former(running, true); found {
		return s.unfit(emptied(former, running))
	}
	if listed := identity.At(running.Members, s.URLs); len(listed) == 1 {
		return s.takePlace(running, listed[0])
	}
	return s.unfit(v)
}

// checkJoin returns a step, and true, if the answers suggest a mistake in the flags.
func (s *Situation) checkJoin() (Step, bool) {
	running := s.Peers.Running()
	for _, a := range running {
		if i := slices.IndexFunc(running, func(b peerapi.Answer) bool { return areApart(a, b) }); i >= 0 {
			urls := slices.Sorted(slices.Values([]string{a.URL, running[i].URL}))
			return Step{Action: Wait, Reason: fmt.Errorf("the members at %s and %s belong to different clusters: correct --join, "+
				"or stop the one that is left over", urls[0], urls[1])}, true
		}
	}
	if len(running) > 0 && !slices.ContainsFunc(running, s.hasSameToken) {
		return refusef("the member at %s belongs to cluster %s, which has another --initial-cluster-token: correct --join, or give "+
			"this member that cluster's token", running[0].URL, identity.FormatID(running[0].ClusterID)), true
	}
	cluster, _ := s.Peers.Best(s.URLs)
	for _, m := range cluster.Members {
		switch {
		case m.IsAt(s.URLs) && m.HasRun() && m.Name != s.Name:
			return refusef("member %q has this member's peer URL, %v: correct --name or --initial-advertise-peer-urls, or retire "+
				"that member (pebbledash members retire %s)", m.Name, m.PeerURLs, identity.FormatID(m.ID)), true
		case areLocal(m.PeerURLs) && !areLocal(s.URLs) && !cluster.Has(s.URLs):
			return Step{Action: Wait, Reason: fmt.Errorf("the cluster lists member %q at %v, which other machines cannot reach: "+
				"give it another peer URL (etcdctl member update %s --peer-urls=URL)", m.Name, m.PeerURLs, identity.FormatID(m.ID))}, true
		}
	}
	return Step{}, false
}

// areApart reports whether two running members belong to different clusters. A cluster's ID follows from its first flags. So a
// retired founder that starts without its data begins a second cluster with the same ID.
func areApart(a, b peerapi.Answer) bool {
	if a.ClusterID != b.ClusterID || a.Origin.Admit(string(b.Origin.Encode())) != nil {
		return true
	}
	return a.HasLeader() && b.HasLeader() && servesWithout(a, b.Standing.ID) && servesWithout(b, a.Standing.ID)
}

// servesWithout reports whether the answer comes from a cluster that has a leader, and no member with the given ID.
func servesWithout(a peerapi.Answer, id uint64) bool {
	_, isListed := identity.Find(a.Members, id)
	return a.HasLeader() && !isListed
}

// hasSameToken reports whether a member of the answer's cluster has this one's token, or no token is known.
func (s *Situation) hasSameToken(a peerapi.Answer) bool {
	var tokens []string
	if a.Standing != nil {
		tokens = append(tokens, a.Standing.Token)
	}
	for _, m := range a.Members {
		tokens = append(tokens, m.Home.Token)
	}
	return slices.Contains(tokens, s.Token) || !slices.ContainsFunc(tokens, func(token string) bool { return token != "" })
}

// areLocal reports whether all URLs lead to the machine of whoever uses them.
func areLocal(urls []string) bool {
	return !slices.ContainsFunc(urls, func(text string) bool {
		u, err := url.Parse(text)
		return err != nil || !identity.IsLocalURL(*u)
	})
}

// adviseJoiner is like advice, for a member that might never have run.
func (s *Situation) adviseJoiner() string {
	switch {
	case slices.ContainsFunc(s.Peers, peerapi.Answer.HasLeader):
		return ""
	case len(s.Peers.Running()) > 0:
		return "; " + startOthers
	case slices.ContainsFunc(s.Peers, func(a peerapi.Answer) bool { return !a.IsWaiting() }):
		return "; check that --join has the peer URLs of running members, and not their client URLs"
	}
	return "; a member with --join never founds a cluster: check that the right volumes are mounted; the first member of a " +
		"new cluster starts without --join"
}

// CheckJoined returns a concern, and true, if the --join of a member with data leads to another cluster.
//
// REQUIRES: the member is alone in its cluster.
func CheckJoined(own Store, answers peerapi.Answers) (datadir.Concern, bool) {
	for _, a := range answers.Running() {
		if a.ClusterID != own.Identity.ClusterID || own.Origin.Admit(string(a.Origin.Encode())) != nil || servesWithout(a, own.Identity.MemberID) {
			return datadir.Concern{
				Summary: fmt.Sprintf("this member serves a store of its own, but --join names %s, which belongs to another cluster", a.URL),
				Remedy: fmt.Sprintf("correct --join, or stop that member if it is left over; to join that cluster instead, stop this "+
					"member, and move %s away", own.Dir),
			}, true
		}
	}
	return datadir.Concern{}, false
}
