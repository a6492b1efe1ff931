package member

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// TimeOf calls [tokenkeys.Clocks.TimeOf].
func (m *Member) TimeOf(id uint64) (time.Time, bool) { return m.clocks.TimeOf(id) }

// Formats calls [formats.Tracker.Level].
func (m *Member) Formats() group.Formats { return m.formats.Level() }

// MoveLeader calls [leadership.Handover.MoveLeader].
func (m *Member) MoveLeader(ctx context.Context, to uint64) error {
	return m.handover.MoveLeader(ctx, to)
}

// Members calls [membership.Roster.List].
func (m *Member) Members() []Info { return m.roster.List() }

// MemberAdd adds a member with these peer URLs, which must come from ParseURLs. It returns the new member and the
// updated member list.
func (m *Member) MemberAdd(ctx context.Context, peerURLs []string, learner bool) (Info, []Info, error) {
	kind := group.AddVoter
	if learner {
		kind = group.AddLearner
	}
	for now := m.cfg.Clock.Now(); ; now = now.Add(time.Second) {
		info := identity.Info{ID: identity.AddedMemberID(peerURLs, now), PeerURLs: peerURLs}
		members, err := m.reconfig.Request(ctx, membership.Change{Kind: kind, Info: info})
		// The ID is a hash of the URLs and the time in seconds, so it can collide with the ID of a member that was just
		// removed. In that case, retry with a later time to get a different ID.
		if errors.Is(err, ErrMemberExists) && ctx.Err() == nil {
			continue
		}
		info.IsLearner = learner
		return info, members, err
	}
}

// MemberRemove removes a member, and returns the remaining members.
func (m *Member) MemberRemove(ctx context.Context, id uint64) ([]Info, error) {
	return m.reconfig.Request(ctx, membership.Change{Kind: group.RemoveReplica, Info: identity.Info{ID: id}})
}

// MemberUpdate sets a member's peer URLs.
func (m *Member) MemberUpdate(ctx context.Context, id uint64, peerURLs []string) ([]Info, error) {
	return m.reconfig.Request(ctx, membership.Change{Kind: group.UpdateMember, Info: identity.Info{ID: id, PeerURLs: peerURLs}})
}

// MemberPromote makes a learner a voter.
func (m *Member) MemberPromote(ctx context.Context, id uint64) ([]Info, error) {
	return m.reconfig.Request(ctx, membership.Change{Kind: group.AddVoter, Info: identity.Info{ID: id}, Promote: true})
}

// LinearizableMembers returns the cluster's members, including every change that was acknowledged before the call.
// Afterwards this member's records are as recent.
func (m *Member) LinearizableMembers(ctx context.Context) ([]Info, error) {
	reply, err := m.seq.CallLinearizable(ctx, peerapi.MethodLinearizableMembers, nil, 0)
	if err != nil {
		return nil, err
	}
	return membership.DecodeMembers(reply)
}

// TokenKeys calls [tokenkeys.Ring.Of].
func (m *Member) TokenKeys(id uint64) [][]byte { return m.tokenKeys.Of(id) }

// SupportsTokenKeys reports whether the cluster's format level lets each member sign auth tokens with its own key.
func (m *Member) SupportsTokenKeys() bool { return m.Formats() >= group.TokenKeyFormats }
