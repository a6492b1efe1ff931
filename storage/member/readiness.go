package member

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
)

// readiness decides when a member that starts can serve.
type readiness struct {
	*env
	backend *backend

	// firstPromise is the closed revision of the first promise received.
	firstPromise atomic.Int64
	// wasSequencer is set once this member has been the sequencer, and published once the cluster knows its
	// name and client URLs.
	wasSequencer, published atomic.Bool
	ready                   chan struct{}
	closeReady              sync.Once
}

// Ready is closed when the member has first known of a sequencer that serves, and
// the cluster knows its name and client URLs.
func (m *Member) Ready() <-chan struct{} { return m.readiness.ready }

// update says that the member can serve, once it has been the sequencer, or has what was
// closed when it first heard of the sequencer, and the cluster knows where it is.
func (rd *readiness) update() {
	first := rd.firstPromise.Load()
	current := rd.wasSequencer.Load() || first > 0 && rd.backend.line.Closed() >= first
	if current && rd.published.Load() {
		rd.closeReady.Do(func() { close(rd.ready) })
	}
}

// wait waits until the member knows what is closed.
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

// publish tells the cluster this member's name and client URLs, as soon as
// there is a sequencer. Before that is done, the member is not ready: who lists the
// members of a cluster that has started finds where they are.
func (m *Member) publish(ctx context.Context) {
	defer func() {
		m.reconfig.waitInSync(ctx)
		// Where nobody else is asked, who comes when this member is ready finds everything
		// in use that it knows.
		if r := m.backend.core.Replicas(); len(r.Voters)+len(r.Learners) == 1 && m.Formats() < m.cfg.Formats {
			if err := m.formats.maybeRaise(ctx); err != nil {
				m.cfg.Logger.Debug("the level of formats stays", "formats", m.Formats(), "error", err)
			}
		}
		m.readiness.published.Store(true)
		m.readiness.update()
	}()
	for ctx.Err() == nil {
		self, found := find(m.Members(), m.id.MemberID)
		if found && self.Name == m.cfg.Name && slices.Equal(self.ClientURLs, m.cfg.ClientURLs) {
			return
		}
		self.ID, self.Name, self.ClientURLs = m.id.MemberID, m.cfg.Name, m.cfg.ClientURLs
		change := memberChange{Kind: group.UpdateMember, Info: self, Publish: true}
		change.Info.PeerURLs = nil
		if _, err := m.reconfig.request(ctx, change); err == nil || ctx.Err() != nil {
			return
		}
		timer := m.cfg.Clock.NewTimer(m.cfg.electionTimeout())
		select {
		case <-m.seq.changed.wait():
		case <-m.membership.changed.wait():
		case <-timer.C():
		case <-ctx.Done():
		}
		timer.Stop()
	}
}
