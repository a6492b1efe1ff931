package member

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// readiness decides when a starting member is ready to serve.
type readiness struct {
	*env
	backend *backend

	// firstPromise is the revision of the first promise from core's leader, or 0. The member has caught up once it
	// reaches this revision.
	firstPromise atomic.Int64
	// wasSequencer is set once this member has been the sequencer.
	wasSequencer atomic.Bool
	// published is set once the cluster has recorded this member's name and client URLs.
	published  atomic.Bool
	ready      chan struct{}
	closeReady sync.Once
}

// Ready returns a channel that is closed once the member is ready. A ready member has caught up with a sequencer, and
// has published its name and client URLs.
func (m *Member) Ready() <-chan struct{} { return m.readiness.ready }

// update marks the member as ready once the member has both caught up and published its name and client URLs.
func (rd *readiness) update() {
	first := rd.firstPromise.Load()
	current := rd.wasSequencer.Load() || first > 0 && rd.backend.line.Closed() >= first
	if current && rd.published.Load() && rd.stopCtx.Err() == nil {
		rd.closeReady.Do(func() { close(rd.ready) })
	}
}

// wait blocks until the member is ready.
func (rd *readiness) wait(ctx context.Context) error {
	select {
	case <-rd.ready:
		return nil
	default:
	}
	select {
	case <-rd.ready:
		return nil
	case <-rd.stopCtx.Done():
		return group.ErrStopped
	case <-ctx.Done():
		return ctx.Err()
	}
}

// publish stores this member's name and client URLs in the member list. The member becomes ready only afterwards, so
// that clients find every ready member's URLs in the list.
func (m *Member) publish(ctx context.Context) {
	for ctx.Err() == nil {
		sequencerChanged, membersChanged := m.seq.changed.wait(), m.membership.changed.wait()
		if m.tryPublish(ctx) == nil && m.awaitRecords(ctx) == nil {
			break
		}
		if m.awaitEither(ctx, sequencerChanged, membersChanged, m.cfg.electionTimeout()) != nil {
			return
		}
	}
	m.reconfig.waitInSync(ctx)
	// A sole member raises the format level before becoming ready, so that the first clients can use all features.
	if r := m.backend.core.Replicas(); len(r.Voters)+len(r.Learners) == 1 && m.Formats() < m.cfg.Formats {
		if err := m.formats.maybeRaise(ctx); err != nil {
			m.cfg.Logger.Debug("cannot switch to a newer data format yet", "formats", m.Formats(), "error", err)
		}
	}
	if ctx.Err() == nil { // A member that stops or fails must not become ready.
		m.readiness.published.Store(true)
		m.readiness.update()
	}
}

// awaitRecords waits until this member has the latest records, such as users and alarms. It waits for an index in
// core's log, because a change to a record creates no revision.
func (m *Member) awaitRecords(ctx context.Context) error {
	askCtx, cancel := m.withRequestTimeout(ctx)
	defer cancel()
	p, err := m.reads.awaitPoint(askCtx, mvcc.OnlyCore)
	if err != nil {
		return err
	}
	// Wait without a timeout. A timeout would make the caller retry with a later log index, so a lagging member might
	// never catch up.
	return m.backend.line.WaitPoint(ctx, mvcc.OnlyCore, p)
}

// tryPublish records this member's name and client URLs in the cluster, unless the cluster already has them.
func (m *Member) tryPublish(ctx context.Context) error {
	// Ask the sequencer, because the local list may be stale after a crash.
	members, err := m.LinearizableMembers(ctx)
	if err != nil {
		return err
	}
	if self, found := findMember(members, m.id.MemberID); found && self.Name == m.cfg.Name && slices.Equal(self.ClientURLs, m.cfg.ClientURLs) {
		return nil
	}
	if err := m.dataLossGuard.awaitUsedLog(ctx); err != nil {
		return err
	}
	self := Info{ID: m.id.MemberID, Name: m.cfg.Name, ClientURLs: m.cfg.ClientURLs}
	_, err = m.reconfig.request(ctx, memberChange{Kind: group.UpdateMember, Info: self, Publish: true})
	return err
}
