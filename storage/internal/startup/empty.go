package startup

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// withoutData decides for an empty directory: the member founds a cluster, joins one, or has lost its data.
func (s *Situation) withoutData() Step {
	others := s.OtherURLs()
	switch {
	case s.Force:
		// If --data-dir is mistyped, clients would be served by an empty cluster.
		return refusef("--force-new-cluster: %s contains no member data: check --data-dir, or restore a "+
			"snapshot into that directory (pebbledash snapshot restore)", s.Dir.Path)
	case s.Err != nil:
		return refuse(s.Err)
	case len(s.JoinURLs) > 0:
		return s.join()
	case s.Join && len(others) == 0:
		return refusef("--initial-cluster-state=existing requires other members in --initial-cluster")
	case s.Peers == nil:
		return Step{Action: Ask, URLs: others}
	}
	running, silence := s.Peers.Best(s.URLs)
	if former, found := s.Former(running, true); found {
		return s.unfit(emptied(former, running))
	}
	listed := identity.At(running.Members, s.URLs)
	isAuto := s.AutoJoin && s.AutoRepair
	switch {
	case !s.Join && len(listed) == 1 && running.ClusterID == s.Initial.ID && running.Origin.IsRestored() && running.HasServed():
		// The others were restored without this member. An empty store of its own would never match theirs.
	case !s.Join:
		return s.found(running)
	case isAuto && len(listed) != 1:
		return s.unfit(datadir.Verdict{Harm: datadir.Emptied, MayBeNew: true, Cause: "this member started without data"})
	case silence != nil:
		return refusef("cannot join the cluster: cannot reach its members: %w", silence)
	case !isAuto:
		if err := s.checkSameMembers(running); err != nil {
			return refuse(err)
		}
	}
	return s.takePlace(running, listed[0])
}

// takePlace decides for a member that a running cluster lists, and that has never run.
func (s *Situation) takePlace(running identity.Cluster, listed identity.Info) Step {
	if err := running.CheckRoutes(s.RoutesFor(running.Routes)); err != nil {
		return refuse(err)
	}
	return Step{Action: Initialize, Identity: running.Joiner(s.Name, listed.ID), Cluster: running}
}

// emptied returns the verdict on a member without data that finds itself in a running cluster.
func emptied(self identity.Info, running identity.Cluster) datadir.Verdict {
	return datadir.Verdict{
		Harm: datadir.Emptied, OldID: self.ID, ClusterID: running.ClusterID, Peers: running.URLsExcept(self.ID),
		Cause: fmt.Sprintf("member %s has already been bootstrapped, but has lost its data, so it cannot rejoin with "+
			"its old identity", identity.FormatID(self.ID)),
	}
}

// found decides for flags that describe a new cluster. running is zero if no member has answered. The member stays out
// of raft until its peers confirm that it is new.
func (s *Situation) found(running identity.Cluster) Step {
	routes := s.Routes
	if running.ClusterID == s.Initial.ID && s.accepts(running.Routes) {
		routes = running.Routes
	}
	if running.ClusterID != 0 {
		if err := cmp.Or(checkNoSuccessor(s.Claim, running), s.checkNotMeantToJoin(running), s.checkRoutesOfPeer(running, routes)); err != nil {
			return refuse(err)
		}
	}
	id := identity.Identity{Name: s.Self.Name, ClusterID: s.Initial.ID, MemberID: s.Self.ID, Routes: routes, Voters: s.Initial.Members}
	return Step{Action: Initialize, Identity: id, Cluster: identity.Cluster{Origin: identity.EmptyOrigin()}}
}

func (s *Situation) checkRoutesOfPeer(running identity.Cluster, routes string) error {
	if running.ClusterID != s.Initial.ID {
		return nil // The peer is left over from another cluster.
	}
	return running.CheckRoutes(routes)
}

// checkNotMeantToJoin returns an error if the operator has apparently forgotten --initial-cluster-state=existing.
func (s *Situation) checkNotMeantToJoin(running identity.Cluster) error {
	if _, isListed := identity.Find(running.Members, s.Self.ID); (isListed && running.ClusterID == s.Initial.ID) || !running.HasServed() {
		return nil
	}
	cluster := identity.FormatID(running.ClusterID)
	listed := identity.At(running.Members, s.Self.PeerURLs)
	switch {
	case s.AutoJoin:
		return fmt.Errorf("a peer belongs to the running cluster %s: start with --initial-cluster-state=existing", cluster)
	case slices.ContainsFunc(listed, identity.Info.HasServed):
		return nil // The operator is replacing that cluster with a new one at the same addresses.
	case len(listed) > 0:
		var pairs []string
		for _, m := range running.Members {
			pairs = append(pairs, identity.FormatPeerURLs(cmp.Or(m.Name, s.Self.Name), m.PeerURLs))
		}
		return fmt.Errorf("cluster %s is running and already lists this member, but the flags describe a new cluster: "+
			"start with --initial-cluster-state=existing --initial-cluster=%s", cluster, strings.Join(pairs, ","))
	case slices.ContainsFunc(s.OtherURLs(), func(u string) bool { return !running.Has([]string{u}) }):
		return nil // A peer is outside the running cluster, so the operator may really want a new one.
	}
	return fmt.Errorf("the other members in --initial-cluster belong to the running cluster %s, but the flags describe a "+
		"new cluster: start with --join=%s; or add this member (etcdctl member add %s --peer-urls=%s), and start it with "+
		"--initial-cluster-state=existing", cluster, strings.Join(s.OtherURLs(), ","), s.Self.Name, strings.Join(s.Self.PeerURLs, ","))
}

// checkSameMembers requires, as etcd does, that --initial-cluster names exactly the cluster's members.
func (s *Situation) checkSameMembers(running identity.Cluster) error {
	const rule = "the flag must list exactly the cluster's current members"
	named := slices.Concat(s.OtherURLs(), s.Self.PeerURLs)
	for _, m := range running.Members {
		for _, u := range m.PeerURLs {
			if !slices.Contains(named, u) {
				return fmt.Errorf("member %s (%s) has peer URL %s, which is missing from --initial-cluster: %s",
					identity.FormatID(m.ID), m.Name, u, rule)
			}
		}
	}
	if !running.Has(s.Self.PeerURLs) {
		return fmt.Errorf("the cluster has no member with the peer URLs %v: "+
			"add this member first (etcdctl member add %s --peer-urls=...)", s.Self.PeerURLs, s.Name)
	}
	if len(named) != len(running.URLsExcept(0)) {
		return errors.New("--initial-cluster lists a member that is not in the cluster: " + rule)
	}
	return nil
}
