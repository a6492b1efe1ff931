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
		o.m.seq.RecordsIndex.Store(index)
		o.m.recordsChanged(out.Records)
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
func (o observer) Restoring(floor int64) {
	o.m.replicas.Space.RaiseFloor(floor)
	o.m.compactions.Effective.Notify()
}

// Restored implements group.Observer.
func (o observer) Restored(at mvcc.Applied) {
	o.m.cfg.Logger.Info("applied a snapshot", "group", o.m.replicas.All[o.groupIndex].Name, "index", at.Index)
	// Scrub again, because the snapshot may contain compacted versions that this member had already deleted.
	o.m.compactions.WakeScrubber()
	o.m.tombstones.Wake()
	o.m.formats.Loaded.Notify()
	o.loadMembers()
	if !o.isCore() {
		return
	}
	store := o.m.replicas.Core.Store
	if err := errors.Join(o.m.dir.MarkStarted(), o.m.leases.Reload(store)); err != nil {
		o.m.env.Fail(err)
		return
	}
	o.m.seq.RecordsIndex.Store(at.Index)
	o.m.recordsChanged(nil)
	o.Compacted(store.DecidedCompaction())
}

// LeadershipChanged implements group.Observer.
func (o observer) LeadershipChanged(term uint64) {
	if o.isCore() {
		o.m.seq.Local.SetLeaderTerm(term)
	}
	o.m.seq.Changed.Notify()
}

// Fenced implements group.Observer.
func (o observer) Fenced(epoch, completed uint64) {
	o.m.replicas.All[o.groupIndex].Completed.Store(completed)
	o.m.seq.Local.Fenced(o.groupIndex, epoch, completed)
}

// Changed implements group.Observer.
func (o observer) Changed() { o.m.seq.Changed.Notify() }

// Configured implements group.Observer.
func (o observer) Configured() { o.m.membership.Changed.Notify() }

// loadMembers reloads the member list after a raft configuration change.
//
// Call it before waking any reads. A restarted member declares itself ready after a linearizable read, and its member
// list must be current by then.
func (o observer) loadMembers() {
	if o.isCore() || !o.m.membership.RefusesAll() {
		if err := o.m.membership.Load(); err != nil {
			o.m.env.Fail(err)
		}
	}
}

// recordsChanged is called after the given tables have changed. A nil slice stands for all tables.
func (m *Member) recordsChanged(tables []string) {
	tables = m.records.Invalidate(tables)
	if slices.Contains(tables, MirrorTable) || slices.Contains(tables, alarm.Table) {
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
	m.records.Changed.Notify()
}

// onEpochBegin is called when this member has become the sequencer.
func (m *Member) onEpochBegin(uint64) {
	err := m.checkNotHalfRestored()
	if err == nil {
		err = m.warnIfGroupLagged()
	}
	if err != nil {
		m.env.Fail(err)
		return
	}
	m.network.StartSilenceTimers()
	m.seq.IsLocal.Store(true)
	// Extend the leases, because clients could not renew them during the election.
	extend := m.cfg.electionTimeout()
	if r := m.replicas.Core.Replicas(); len(r.Voters) == 1 {
		extend = 0
	}
	m.leases.Promote(extend)
	m.readiness.wasSequencer.Store(true)
	m.readiness.update()
	m.seq.Changed.Notify()
}

// onEpochEnd is called when this member is no longer the sequencer.
func (m *Member) onEpochEnd() {
	m.seq.IsLocal.Store(false)
	m.leases.Demote()
	m.seq.Changed.Notify()
}

// onAdvance is called when the closed revision has grown.
func (m *Member) onAdvance() {
	m.compactions.Advance()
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
