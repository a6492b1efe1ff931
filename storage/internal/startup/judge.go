package startup

import (
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// YieldAge is the age up to which a new store gives way to a single member of an older cluster with the same token.
// Later such a member is more likely a leftover.
const YieldAge = 10 * time.Minute

// A Store describes an open member to [Judge].
type Store struct {
	Claim    identity.Claim
	Identity identity.Identity
	Origin   identity.Origin
	Dir      string
	Mark     raftlog.Mark
	// Age is the time since the raft log was empty.
	Age time.Duration
	// IsUnconfirmed is set while the member has taken no part in raft.
	IsUnconfirmed bool
	// HasWrites is set if a client has written. MayHaveWrites is set if one could have.
	HasWrites, MayHaveWrites bool
	// HasAlwaysBeenAlone is set if the cluster has never had a second member.
	HasAlwaysBeenAlone bool
}

// Judge returns the error with which an open member must stop, if a running cluster has known it with other data.
func Judge(own Store, s peerapi.Summons) error {
	id := own.Identity
	former, found := identity.Find(s.Cluster.Members, id.MemberID)
	if !found && !id.Joined {
		former, _ = own.Claim.Former(s.Cluster, own.IsUnconfirmed || s.HasLeader)
	}
	left, isLeftOut := own.leftOutOf(s)
	if isLeftOut {
		former = left
	} else if !former.HasRun() && own.IsUnconfirmed && own.Origin == identity.EmptyOrigin() {
		return checkNoSuccessor(own.Claim, s.Cluster)
	} else if !former.HasRun() || (s.To != 0 && s.To != former.ID) {
		return nil
	}
	isOtherPast := isLeftOut || former.ID != id.MemberID || s.Cluster.ClusterID != id.ClusterID || own.Mark.IsOtherLog(s.Seen)
	switch isYoung := own.Age < YieldAge; {
	case own.Origin.IsRestored() && !id.Joined:
		// A restore is meant to replace the old cluster, which may still be running.
		if own.IsUnconfirmed && s.Cluster.ClusterID == id.ClusterID && own.Origin.Admit(string(s.Cluster.Origin.Encode())) == nil {
			return errRestoredTwice(id, own.Dir)
		}
	case own.IsUnconfirmed:
		return own.Emptied(former, s.Cluster)
	case !isOtherPast, !isYoung && (!s.HasLeader || !own.HasAlwaysBeenAlone):
	case isYoung || !own.HasWrites:
		return own.Emptied(former, s.Cluster)
	default:
		return datadir.Verdict{Harm: datadir.Diverged, Cause: fmt.Sprintf("this member has a store of its own, but the running "+
			"cluster %s lists it as a member", identity.FormatID(s.Cluster.ClusterID))}.AsError(own.Dir)
	}
	return nil
}

// leftOutOf returns the member's entry in a cluster that was restored or converted, if the member has begun an empty store
// instead. That cluster has data although this member has never served it.
func (own Store) leftOutOf(s peerapi.Summons) (identity.Info, bool) {
	// A restored member without a quorum may be a leftover, which must not stop a store in use.
	canYield := own.IsUnconfirmed || (own.HasAlwaysBeenAlone && (s.HasLeader || !own.HasWrites))
	isNew := own.Origin == identity.EmptyOrigin() && canYield
	isOwnCluster := s.Cluster.ClusterID == own.Identity.ClusterID || (s.Token != "" && s.Token == own.Claim.Token)
	for _, m := range identity.At(s.Cluster.Members, own.Claim.URLs) {
		if isNew && isOwnCluster && m.ID == s.To && s.Cluster.ExpectsDataAt(m) && !m.HasRun() {
			return m, true
		}
	}
	return identity.Info{}, false
}

// Emptied returns the error of a member that has begun a store beside its cluster.
func (own Store) Emptied(former identity.Info, running identity.Cluster) error {
	v := emptied(former, running)
	v.HasStrayWrites = own.MayHaveWrites
	v.Token = own.Claim.Token
	return v.AsError(own.Dir)
}

// AbsentTimeouts is the number of election timeouts for which a new cluster waits for an initial member whose host does
// not answer. DNS may need 30 seconds to learn a pod's new address.
const AbsentTimeouts = 45

// ErrHadData is the reason to wait for an initial member that knows of an earlier store.
var ErrHadData = errors.New("it waits for its repair, so this cluster has had data: check that the right volumes are mounted; " +
	"to begin an empty cluster, start all members with a new --initial-cluster-token")

// CheckAbsent returns an error if a new cluster must wait for an initial member that gives this answer, because it may
// know of the cluster's data. isLate is set after AbsentTimeouts.
func CheckAbsent(own Store, a peerapi.Answer, isLate bool) error {
	switch {
	case own.Origin.IsRestored():
	case a.IsWaiting():
		if a.Standing == nil || a.ClusterID == 0 || own.Claim.Initial.MayHaveGrownFrom(a.ClusterID) || (a.Standing.Token != "" && a.Standing.Token == own.Claim.Token) {
			return ErrHadData
		}
	case errors.Is(a.Err, peer.ErrCertificate), peer.IsNotListening(a.Err): // Waiting would change neither.
	case !isLate:
		return a.Err
	}
	return nil
}

// Explain says why an open member has no leader, and what helps. members is its own list, and seen its file SEEN.
func Explain(own Store, members []identity.Info, seen map[uint64]raftlog.Mark, answers peerapi.Answers) string {
	id := own.Identity
	if self, found := identity.Find(members, id.MemberID); found && !self.IsAt(own.Claim.URLs) && len(identity.At(members, own.Claim.URLs)) > 0 {
		return fmt.Sprintf("%s belongs to member %s at %v: check --data-dir and the mounts; %s", own.Dir, self.Name, self.PeerURLs, startOthers)
	}
	for _, a := range answers {
		if !a.HasLeader() {
			continue
		}
		_, isListed := identity.Find(a.Members, id.MemberID)
		mark, isSeen := seen[a.Standing.ID]
		if isListed && a.ClusterID == id.ClusterID && own.Origin.Admit(string(a.Origin.Encode())) == nil && (!isSeen || !a.Standing.Mark.IsOtherLog(&mark)) {
			return "the member at " + a.URL + " has a leader: check the network and the peer certificates"
		}
		return fmt.Sprintf("the member at %s serves another store, or has gone on without this member: check that the right volumes "+
			"are mounted; to join it, move %s away, and start with --initial-cluster-state=existing", a.URL, own.Dir)
	}
	return "too few members run on this cluster's data: " + startOthers
}
