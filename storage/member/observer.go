package member

import (
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// observer implements [group.Observer] for one replica, backend.replicas[groupIndex]. It passes the replica's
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
		o.m.leases.applied(out.Leases)
	}
	if len(out.Records) > 0 {
		o.m.seq.recordsIndex.Store(index)
		o.m.recordsChanged(out.Records)
	}
	if len(out.Bulk) > 0 {
		o.m.tombstones.wake()
	}
}

// Compacted implements group.Observer.
func (o observer) Compacted(rev int64) {
	o.m.compactions.decide(rev)
	o.m.compactions.advance()
}

// Restoring implements group.Observer.
func (o observer) Restoring(floor int64) {
	o.m.backend.space.RaiseFloor(floor)
	o.m.compactions.effective.Notify()
}

// Restored implements group.Observer.
func (o observer) Restored(at mvcc.Applied) {
	o.m.cfg.Logger.Info("applied a snapshot", "group", o.m.backend.replicas[o.groupIndex].name, "index", at.Index)
	// Scrub again, because the snapshot may contain compacted versions that this member had already deleted.
	o.m.compactions.wakeScrubber()
	o.m.tombstones.wake()
	o.m.formats.loaded.Notify()
	o.loadMembers()
	if !o.isCore() {
		return
	}
	store := o.m.backend.core.store
	if err := errors.Join(o.m.backend.dir.MarkStarted(), o.m.leases.load(store)); err != nil {
		o.m.fail(err)
		return
	}
	o.m.seq.recordsIndex.Store(at.Index)
	o.m.recordsChanged(nil)
	o.Compacted(store.DecidedCompaction())
}

// LeadershipChanged implements group.Observer.
func (o observer) LeadershipChanged(term uint64) {
	if o.isCore() {
		o.m.seq.local.SetLeaderTerm(term)
	}
	o.m.seq.changed.Notify()
}

// Fenced implements group.Observer.
func (o observer) Fenced(epoch, completed uint64) {
	o.m.backend.replicas[o.groupIndex].completed.Store(completed)
	o.m.seq.local.Fenced(o.groupIndex, epoch, completed)
}

// Changed implements group.Observer.
func (o observer) Changed() { o.m.seq.changed.Notify() }

// Configured implements group.Observer.
func (o observer) Configured() { o.m.membership.changed.Notify() }

// loadMembers reloads the member list after a raft configuration change.
//
// Call it before waking any reads. A restarted member declares itself ready after a linearizable read, and its member
// list must be current by then.
func (o observer) loadMembers() {
	if o.isCore() || !o.m.membership.refusesAll() {
		if err := o.m.membership.load(); err != nil {
			o.m.fail(err)
		}
	}
}

// recordsChanged is called after the given tables have changed. A nil slice stands for all tables.
func (m *Member) recordsChanged(tables []string) {
	tables = m.records.invalidate(tables)
	if slices.Contains(tables, MirrorTable) || slices.Contains(tables, alarm.Table) {
		if err := m.restrictions.load(); err != nil {
			m.fail(err)
			return
		}
	}
	if slices.Contains(tables, formatsTable) {
		if err := m.formats.load(); err != nil {
			m.fail(err)
			return
		}
	}
	if m.cfg.RecordsChanged != nil {
		for _, t := range tables {
			m.cfg.RecordsChanged(t)
		}
	}
	// Notify last, so that waiters see the effects of the callbacks above.
	m.records.changed.Notify()
}

// onEpochBegin is called when this member has become the sequencer.
func (m *Member) onEpochBegin(uint64) {
	err := m.backend.checkNotHalfRestored()
	if err == nil {
		err = m.warnIfGroupLagged()
	}
	if err != nil {
		m.fail(err)
		return
	}
	m.network.startSilenceTimers()
	m.seq.isLocal.Store(true)
	// Extend the leases, because clients could not renew them during the election.
	extend := m.cfg.electionTimeout()
	if r := m.backend.core.Replicas(); len(r.Voters) == 1 {
		extend = 0
	}
	m.leases.Promote(extend)
	m.readiness.wasSequencer.Store(true)
	m.readiness.update()
	m.seq.changed.Notify()
}

// onEpochEnd is called when this member is no longer the sequencer.
func (m *Member) onEpochEnd() {
	m.seq.isLocal.Store(false)
	m.leases.Demote()
	m.seq.changed.Notify()
}

// onAdvance is called when the closed revision has grown.
func (m *Member) onAdvance() {
	m.compactions.advance()
	m.readiness.update()
	m.writes.releaseAnswers()
}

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
