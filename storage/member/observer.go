package member

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/internal/formats"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// observer implements [group.Observer] for one replica, replicas.All[groupIndex]. It passes the replica's
// notifications on to the member's components.
type observer struct {
	m          *Member
	groupIndex int
}

func (o observer) isCore() bool { return o.groupIndex == 0 }

// Applied implements group.Observer.
func (o observer) Applied(index uint64, out *mvcc.Outcome) {
	if out.ConfChanged {
		o.loadMembers()
	}
	if len(out.Leases) > 0 && o.isCore() {
		o.m.leases.Applied(out.Leases)
	}
	if len(out.Records) > 0 {
		o.m.recordsChanged(o.m.records.Apply(index, out.Records))
	}
	if len(out.Bulk) > 0 {
		o.m.tombstones.Wake()
	}
}

// Compacted implements group.Observer.
func (o observer) Compacted(rev int64) {
	o.m.compactions.Decide(rev)
	o.m.compactions.Advance()
}

// Restoring implements group.Observer.
func (o observer) Restoring(floor int64) { o.m.compactions.RaiseFloor(floor) }

// Restored implements group.Observer.
func (o observer) Restored(at mvcc.Applied) {
	o.m.cfg.Logger.Info("applied a snapshot", "group", o.m.replicas.All[o.groupIndex].Name, "index", at.Index)
	// Scrub again, because the snapshot may contain compacted versions that this member had already deleted.
	o.m.compactions.WakeScrubber()
	o.m.tombstones.Wake()
	o.m.formats.OnRestored()
	o.loadMembers()
	if !o.isCore() {
		return
	}
	if err := errors.Join(o.m.dir.MarkStarted(), o.m.leases.Reload()); err != nil {
		o.m.env.Fail(err)
		return
	}
	o.m.recordsChanged(o.m.records.Invalidate(at.Index))
	o.Compacted(o.m.replicas.Core.Store.DecidedCompaction())
}

// LeadershipChanged implements group.Observer.
func (o observer) LeadershipChanged(term uint64) {
	if o.isCore() {
		o.m.seq.Local().SetLeaderTerm(term)
	}
	o.m.seq.NotifyChanged()
}

// Fenced implements group.Observer.
func (o observer) Fenced(epoch, completed uint64) {
	o.m.completed[o.groupIndex].Store(completed)
	o.m.seq.Local().Fenced(o.groupIndex, epoch, completed)
}

// Changed implements group.Observer.
func (o observer) Changed() { o.m.seq.NotifyChanged() }

// Configured implements group.Observer.
func (o observer) Configured() { o.m.roster.NotifyChanged() }

// loadMembers reloads the member list after a raft configuration change.
//
// Call it before waking any reads. A restarted member declares itself ready after a linearizable read, and its member
// list must be current by then.
func (o observer) loadMembers() {
	if err := o.m.roster.Reload(o.m.replicas.All[o.groupIndex].GroupID); err != nil {
		o.m.env.Fail(err)
	}
}

// recordsChanged is called after the given tables have changed, once m.records knows that.
func (m *Member) recordsChanged(tables []string) {
	if slices.Contains(tables, MigrationTable) || slices.Contains(tables, alarm.Table) {
		if err := m.restrictions.load(); err != nil {
			m.env.Fail(err)
			return
		}
	}
	if slices.Contains(tables, formats.Table) {
		if err := m.formats.Load(); err != nil {
			m.env.Fail(err)
			return
		}
	}
	if m.cfg.RecordsChanged != nil {
		for _, t := range tables {
			m.cfg.RecordsChanged(t)
		}
	}
	// Notify last, so that waiters see the effects of the callbacks above.
	m.records.NotifyChanged()
}

// onEpochBegin is called when this member has become the sequencer.
func (m *Member) onEpochBegin(epoch uint64) {
	err := m.checkNotHalfRestored()
	if err == nil {
		err = m.warnIfGroupLagged()
	}
	if err != nil {
		m.env.Fail(err)
		return
	}
	m.raise.beginEpoch(epoch, m.serveEpoch)
}

// serveEpoch makes this member answer requests as the sequencer.
func (m *Member) serveEpoch() {
	m.network.StartSilenceTimers()
	m.seq.SetLocal(true)
	// Extend the leases, because clients could not renew them during the election.
	extend := m.cfg.electionTimeout()
	if r := m.replicas.Core.Replicas(); len(r.Voters) == 1 {
		extend = 0
	}
	m.leases.Promote(extend)
	m.readiness.wasSequencer.Store(true)
	m.readiness.update()
	m.promises.Send() // A starting member needs a promise of this epoch to become ready.
	m.seq.NotifyChanged()
}

// onEpochEnd is called when this member is no longer the sequencer.
func (m *Member) onEpochEnd() {
	m.raise.endEpoch()
	m.seq.SetLocal(false)
	m.leases.Demote()
	m.seq.NotifyChanged()
}

// onAdvance is called when the closed revision has grown.
func (m *Member) onAdvance() {
	m.compactions.Advance()
	m.readiness.update()
	m.writes.releaseAnswers()
}

// onPromise is called when the sequencer has a new promise for the other members.
func (m *Member) onPromise() { m.promises.Send() }

// onEventsDropped is called when [revline.Line] has dropped buffered watch events.
func (m *Member) onEventsDropped() {
	if skipped, ok := m.dropWarnings.Allow(m.cfg.Clock.Now()); ok {
		m.cfg.Logger.Warn("dropped buffered watch events because a raft group lags behind; watches will read them from the database",
			"suppressed", skipped)
	}
}

func (m *Member) panicked(op evaluate.Op, cause any, stack []byte) {
	m.cfg.Logger.Error("evaluation of a request panicked; the request had no effect",
		"request", fmt.Sprintf("%T", op), "cause", cause, "stack", string(stack))
}
