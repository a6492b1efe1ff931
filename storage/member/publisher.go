package member

import (
	"context"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// publisher announces a starting member to the cluster.
type publisher struct {
	*env
	backend    *backend
	seq        *sequencerLink
	membership *membership
	gate       *guard.Gate
	readiness  *readiness
	reads      *readPath
	reconfig   *reconfig
	formats    *formats
	recovery   *guard.Recovery
	// home is where the member keeps its data.
	home identity.Home
}

// run stores this member's name and client URLs in the member list. The member becomes ready only afterwards, so
// that clients find every ready member's URLs in the list.
func (p *publisher) run(ctx context.Context) {
	for ctx.Err() == nil {
		sequencerChanged, membersChanged := p.seq.changed.Wait(), p.membership.changed.Wait()
		if p.tryPublish(ctx) == nil && p.awaitRecords(ctx) == nil {
			break
		}
		if p.awaitEither(ctx, sequencerChanged, membersChanged, p.cfg.electionTimeout()) != nil {
			return
		}
	}
	p.reconfig.waitInSync(ctx)
	p.recovery.Finish(ctx, p.gate)
	p.gate.AwaitSummons(ctx)
	// A sole member raises the format level before becoming ready, so that the first clients can use all features.
	if r := p.backend.core.Replicas(); len(r.Voters)+len(r.Learners) == 1 && p.formats.level() < p.cfg.Formats {
		if err := p.formats.maybeRaise(ctx); err != nil {
			p.cfg.Logger.Debug("cannot switch to a newer data format yet", "formats", p.formats.level(), "error", err)
		}
	}
	if ctx.Err() == nil { // A member that stops or fails must not become ready.
		p.readiness.published.Store(true)
		p.readiness.update()
	}
}

// awaitRecords waits until this member has the latest records, such as users and alarms. It waits for an index in
// core's log, because a change to a record creates no revision.
func (p *publisher) awaitRecords(ctx context.Context) error {
	askCtx, cancel := p.withRequestTimeout(ctx)
	defer cancel()
	point, err := p.reads.awaitPoint(askCtx, mvcc.OnlyCore)
	if err != nil {
		return err
	}
	// Wait without a timeout. A timeout would make the caller retry with a later log index, so a lagging member might
	// never catch up.
	return p.backend.line.WaitPoint(ctx, mvcc.OnlyCore, point)
}

// tryPublish records this member's name and client URLs in the cluster, unless the cluster already has them.
func (p *publisher) tryPublish(ctx context.Context) error {
	// Ask the sequencer, because the local list may be stale after a crash.
	members, err := p.reconfig.linearizableMembers(ctx)
	if err != nil {
		return err
	}
	self, found := identity.Find(members, p.id.MemberID)
	home := p.home
	if own := p.gate.Claim.URLs; !self.IsAt(own) && len(identity.At(members, own)) > 0 {
		home = self.Home // The volume is mounted at another member, whose path says nothing about this one.
	}
	if found && self.Name == p.cfg.Name && self.Home == home &&
		slices.Equal(self.ClientURLs, p.cfg.ClientURLs) {
		return nil
	}
	if err := p.gate.AwaitUsedLog(ctx); err != nil {
		return err
	}
	self = Info{ID: p.id.MemberID, Name: p.cfg.Name, ClientURLs: p.cfg.ClientURLs, Home: home}
	_, err = p.reconfig.request(ctx, memberChange{Kind: group.UpdateMember, Info: self, Publish: true})
	return err
}
