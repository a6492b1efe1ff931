package startup

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// This file keeps a cluster that is restored on one member, the successor, and all other clusters on the same machines from
// taking writes together. See "A restore on one member" in docs/protocol.md.

// CheckNoRival returns an error if the answers show a cluster that isRival accepts, and that has or can elect a leader.
func CheckNoRival(answers peerapi.Answers, isRival func(identity.Cluster) bool) error {
	running := answers.Running()
	for _, a := range running {
		if !isRival(a.Cluster) || CheckQuorumLost(identity.Identity{ClusterID: a.ClusterID}, running, false) == nil {
			continue
		}
		var urls []string
		for _, other := range running {
			if other.ClusterID == a.ClusterID {
				urls = append(urls, other.URL)
			}
		}
		slices.Sort(urls)
		return fmt.Errorf("cluster %s still has a quorum, with the members at %v", identity.FormatID(a.ClusterID), urls)
	}
	return nil
}

// IsRival reports whether a member of a successor must not serve beside a cluster at its former peers' URLs. Once the
// successor has served, those URLs may belong to strangers.
func (own Store) IsRival(c identity.Cluster, hasServed bool) bool {
	isFirstStart := !hasServed && !own.Identity.Joined
	return c.ClusterID != own.Identity.ClusterID && (isFirstStart || c.Has(own.Claim.URLs) || (c.Origin.IsSuccessor() && hasToken(c, own.Claim.Token)))
}

// Succeeds reports whether the member's cluster was restored in the place of the given one.
func (own Store) Succeeds(c identity.Cluster) bool {
	return c.ClusterID != own.Identity.ClusterID && own.Origin.RestoredAt > c.Origin.RestoredAt && c.Has(own.Claim.URLs)
}

// SucceededError stops a member without a leader, because a successor serves in the place of the given member.
func SucceededError(at identity.Info) error {
	return fmt.Errorf("this member's cluster was replaced by a restore, which serves at %v: to join that, stop this member, and run "+
		"\"pebbledash restore --join\"; to continue with the old data, stop the restored cluster first", at.PeerURLs)
}

// hasToken reports whether all members of a cluster have the given Claim.Token, as far as they have published theirs.
func hasToken(c identity.Cluster, token string) bool {
	return !slices.ContainsFunc(c.Members, func(m identity.Info) bool { return cmp.Or(m.Home.Token, token) != token })
}

// checkNoSuccessor keeps new machines with the old flags from founding an empty cluster beside a successor.
func checkNoSuccessor(own identity.Claim, running identity.Cluster) error {
	if !running.Origin.IsSuccessor() || !hasToken(running, own.Token) {
		return nil
	}
	return fmt.Errorf("the flags describe a new cluster, but a peer serves the restored cluster %s: to join that, run \"pebbledash "+
		"restore --join\"; an empty cluster needs a new --initial-cluster-token", identity.FormatID(running.ClusterID))
}

// awaitRestore returns a step, and true, while a member with v.AwaitsRestore must wait. Otherwise it forgets the answers of
// all other clusters.
func (s *Situation) awaitRestore(v *datadir.Verdict) (Step, bool) {
	if !v.AwaitsRestore || s.Peers == nil {
		return Step{}, false
	}
	running := s.Peers.Running()
	s.Peers = slices.DeleteFunc(slices.Clone(running), func(a peerapi.Answer) bool { return !v.Awaits(a.Cluster) || !a.HasServed() })
	reason := ""
	switch {
	case slices.ContainsFunc(s.Peers, func(a peerapi.Answer) bool { return a.ClusterID != s.Peers[0].ClusterID }):
		reason = "more than one member was restored: stop all but one of them, and run \"pebbledash restore --join\" there"
	case len(s.Peers) > 0:
		return Step{}, false
	case len(running) > 0 && !v.Awaits(running[0].Cluster):
		reason = fmt.Sprintf("the member at %s belongs to cluster %s, and not to this restore: stop it, and run \"pebbledash restore\" "+
			"there, with the same --id as here", running[0].URL, identity.FormatID(running[0].ClusterID))
	default:
		reason = fmt.Sprintf("no restored member serves at %v: start it, and check the peer certificates; if it has another peer URL, "+
			"stop this member, and run \"pebbledash restore --join --peers=URL\"", s.peerURLs(v.Peers...))
	}
	return Step{Action: Wait, Reason: errors.New(reason)}, true
}
