package startup

import (
	"errors"
	"fmt"

	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// peerStates sums up the answers of the other members of one cluster.
type peerStates struct {
	byID map[uint64]peerState
	// voters holds each member that a running one takes for a voter.
	voters map[uint64]bool
	// sound is the number of voters that run on their newest data.
	sound int
	// isUnclear is set if a process has answered without saying how it stands.
	isUnclear bool
}

type peerState struct {
	peerapi.Standing
	origin identity.Origin
}

func collectStates(self identity.Identity, answers peerapi.Answers) peerStates {
	peers := peerStates{byID: map[uint64]peerState{}, voters: map[uint64]bool{}}
	for _, a := range answers {
		switch {
		case a.Err == nil && a.ClusterID != self.ClusterID:
		case a.Standing == nil:
			peers.isUnclear = peers.isUnclear || (!a.IsSilent() && !a.IsWaiting())
		case a.Standing.ID != self.MemberID:
			peers.byID[a.Standing.ID] = peerState{*a.Standing, a.Origin}
			for _, id := range a.Standing.Voters {
				peers.voters[id] = true
			}
		}
	}
	for id, s := range peers.byID {
		if peers.voters[id] && s.Ends != nil && !s.IsWaiting && !s.IsRolledBack {
			peers.sound++
		}
	}
	return peers
}

func (ps peerStates) hasMajority(n int) bool { return n > len(ps.voters)/2 }

var errUnclear = errors.New("another member runs, but does not say whether it has a leader: check the peer certificates, or stop that member")

func isCertificateRefused(a peerapi.Answer) bool { return errors.Is(a.Err, peer.ErrCertificate) }

// CheckQuorumLost returns an error unless the answers show that a member's cluster cannot elect a leader. isSound is set
// if the member itself can vote. A member that does not answer at all counts as lost.
func CheckQuorumLost(self identity.Identity, answers peerapi.Answers, isSound bool) error {
	peers := collectStates(self, answers)
	for id, s := range peers.byID {
		if s.HasLeader {
			return fmt.Errorf("member %s has a leader, so there is nothing to recover: lost members repair themselves", identity.FormatID(id))
		}
	}
	if isSound && peers.voters[self.MemberID] {
		peers.sound++
	}
	switch {
	case peers.hasMajority(peers.sound):
		return errors.New("a majority of the members runs on its data, and can elect a leader: check the network between them")
	case peers.isUnclear:
		return errUnclear
	}
	return nil
}
