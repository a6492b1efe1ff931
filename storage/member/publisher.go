package member

import (
	"context"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/formats"
	"github.com/pebbledash/pebbledash/storage/internal/guard"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/membership"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// publisher announces a starting member to the cluster.
type publisher struct {
	env       *node.Env
	dir       *DataDir
	replicas  *replica.Set
	seq       *link.Sequencer
	roster    *membership.Roster
	gate      *guard.Gate
	readiness *readiness
	reads     *readPath
	reconfig  *membership.Reconfig
	formats   *formats.Tracker
	raiser    *formats.Raiser
	recovery  *guard.Recovery
	raise     *revisionRaise
	// The member announces name and clientURLs.
	name       string
	clientURLs []string
	// peerURLs are those of the flags.
	peerURLs []string
	// home is where the member keeps its data.
	home identity.Home
	// quota is [Config.quota].
	quota func(members []identity.Info, id uint64) identity.Quota
}

// run stores this member's name and client URLs in the member list. The member becomes ready only afterwards, so
// that clients find every ready member's URLs in the list.
func (p *publisher) run(ctx context.Context) {
	p.gate.AwaitNoRival(ctx)
	for ctx.Err() == nil {
		sequencerChanged := p.seq.Changed()
		membersChanged := p.roster.Changed()
		if p.tryPublish(ctx) == nil && p.awaitRecords(ctx) == nil {
			break
		}
		if p.env.AwaitEither(ctx, sequencerChanged, membersChanged, p.env.ElectionTimeout()) != nil {
			return
		}
	}
	p.raise.finish(ctx)
	p.reconfig.WaitInSync(ctx)
	p.recovery.Finish(ctx)
	p.gate.AwaitSummons(ctx)
	// A sole member raises the format level before becoming ready, so that the first clients can use all features.
	if r := p.replicas.Core.Replicas(); len(r.Voters)+len(r.Learners) == 1 && !p.formats.IsNewest() {
		if err := p.raiser.MaybeRaise(ctx); err != nil {
			p.env.Logger.Debug("cannot switch to a newer data format yet", "formats", p.formats.Level(), "error", err)
		}
	}
	if ctx.Err() == nil { // A member that stops or fails must not become ready.
		p.readiness.published.Store(true)
		p.readiness.update()
	}
}

// homeAfter returns the home to publish, given the one that the cluster knows. The arrival stays while the member has the same
// places.
func (p *publisher) homeAfter(known identity.Home) identity.Home {
	home := p.home
	if known.Place == home.Place && known.Log == home.Log && known.Arrival != 0 && !known.IsPermitted {
		home.Arrival = known.Arrival
	}
	return home
}

// awaitRecords waits until this member has the latest records, such as users and alarms. It waits for an index in
// core's log, because a change to a record creates no revision.
func (p *publisher) awaitRecords(ctx context.Context) error {
	askCtx, cancel := p.env.WithRequestTimeout(ctx)
	defer cancel()
	point, err := p.reads.seq.AwaitPoint(askCtx, mvcc.OnlyCore)
	if err != nil {
		return err
	}
	// Wait without a timeout. A timeout would make the caller retry with a later log index, so a lagging member might
	// never catch up.
	return p.replicas.Line.WaitPoint(ctx, mvcc.OnlyCore, point)
}

// tryPublish records this member's name and client URLs in the cluster, unless the cluster already has them.
func (p *publisher) tryPublish(ctx context.Context) error {
	// Ask the sequencer, because the local list may be stale after a crash.
	members, err := p.reconfig.LinearizableMembers(ctx)
	if err != nil {
		return err
	}
	self, found := identity.Find(members, p.env.ID.MemberID)
	home := p.homeAfter(self.Home)
	if own := p.peerURLs; !self.IsAt(own) && len(identity.At(members, own)) > 0 {
		home = self.Home // The volume is mounted at another member, whose path says nothing about this one.
	}
	quota := p.quota(members, p.env.ID.MemberID)
	if isKnown := found && self.Name == p.name && self.Home == home && self.Quota == quota && slices.Equal(self.ClientURLs, p.clientURLs); !isKnown {
		if err := p.gate.AwaitUsedLog(ctx); err != nil {
			return err
		}
		self = Info{ID: p.env.ID.MemberID, Name: p.name, ClientURLs: p.clientURLs, Home: home, Quota: quota}
		if _, err := p.reconfig.Request(ctx, membership.Change{Kind: group.UpdateMember, Info: self, Publish: true}); err != nil {
			return err
		}
	}
	if err := p.dir.RecordArrival(home.Arrival); err != nil {
		p.env.Logger.Warn("cannot note in the data directory that the member has served here", "error", err)
	}
	return nil
}
