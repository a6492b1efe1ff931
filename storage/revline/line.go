package revline

import (
	"fmt"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Sink receives the merged events of all groups. Its methods must not block.
type Sink interface {
	// Publish receives the next events up to closedRev, in revision order. The slice may be empty. A revision is never
	// split between calls. The sink may keep an event's key and value, which pin no other memory, but must not modify them.
	Publish(events []*mvccpb.Event, closedRev int64)
	// PublishBulk receives a single revision that contains bulk deletes. Those deletes are passed only as key ranges,
	// so the sink must read the deleted keys from the stores. The revision's other changes are passed as events.
	PublishBulk(events []*mvccpb.Event, spans []mvcc.Span, revision int64)
	// Restored reports a gap in the events. The sink must skip ahead to the given revision, which is already closed.
	// The skipped events are never delivered.
	Restored(revision int64)
}

// Config configures a Line.
type Config struct {
	// Groups lists the IDs of the groups.
	Groups []mvcc.GroupID
	// Applied holds the position up to which each group has applied its log, in the order of Groups.
	Applied []mvcc.Applied
	// Closed is the initial closed revision, read from disk.
	Closed int64
	// Sink receives the merged events of all groups. It may be nil.
	Sink Sink
	// OnAdvance, if set, is called each time [Line.Closed] increases, before any waiters are woken.
	OnAdvance func()
	// OnPromise, if set, is called on the sequencer when it has a new [Promise] for the other members.
	OnPromise func()
	// MaxHeldBytes limits the memory used to buffer events until their revision is closed. If the buffer overflows, all
	// its events are dropped, and the Sink is told about the gap. The default is 64 MiB.
	//
	// The revision that takes the most memory is not counted, so one huge write cannot overflow the buffer.
	MaxHeldBytes int
	// Hashes, if set, receives the events that the Sink receives.
	Hashes *mvcc.HashJournal
	// OnEventsDropped, if set, is called when unpublished events are dropped for exceeding MaxHeldBytes.
	OnEventsDropped func()
}

const defaultMaxHeldBytes = 64 << 20

// Line is one member's view of the sequence of revisions that all raft groups share.
type Line struct {
	cfg Config
	// These three revisions can be read without a lock. They are written under mu. If Config.Sink is set, the published
	// revision is written under publishMu instead.
	current, closed, published atomic.Int64
	// overflows counts how often unpublished events were dropped because they exceeded Config.MaxHeldBytes.
	overflows atomic.Int64

	// mu guards the fields below. It is taken before publishMu.
	mu     sync.Mutex
	groups []groupLine
	// epoch is this member's epoch, or 0 if the member is not the sequencer.
	epoch uint64
	// lastRevision is the last revision that this member has handed out.
	lastRevision int64
	// lastEpoch is the last epoch that this member has begun.
	lastEpoch uint64
	// ownRevision lets a former sequencer serve reads of its own writes (see [Line.HasAppliedOwnChanges]). It is the
	// highest revision that this member has applied, not counting the writes of later sequencers. It is 0 unless this
	// member is a former sequencer.
	ownRevision int64
	// seenRevision is the greatest revision that this member has heard of from others (see [Line.ObserveRevision]).
	seenRevision int64
	// multiOutstanding holds the revisions of multi-group requests. A revision stays here until all groups have applied
	// it.
	multiOutstanding []int64
	// multiGroups is the set of groups affected by the multi-group requests in flight.
	multiGroups mvcc.GroupSet
	promises    []Promise
	merge       merge
	waiters     []*waiter
	// abandoned counts the waiters that have given up since the list was last scanned.
	abandoned int

	// publishMu is held while calling Config.Sink. Acquire it before releasing mu, so that events are published in
	// revision order. Take no other lock while holding it.
	publishMu sync.Mutex
}

// groupLine tracks one group's progress on this member.
type groupLine struct {
	id mvcc.GroupID
	// These are the group's last applied log index, revision and epoch.
	index    uint64
	revision int64
	epoch    uint64
	// outstanding holds the revisions that this member has assigned to the group's writes but has not applied yet, in
	// increasing order. The list is kept when the member stops being the sequencer, because those writes may yet
	// commit.
	outstanding []int64
}

// New returns a Line. The member is not the sequencer until Begin is called.
func New(cfg Config) *Line {
	if cfg.MaxHeldBytes == 0 {
		cfg.MaxHeldBytes = defaultMaxHeldBytes
	}
	l := &Line{cfg: cfg, groups: make([]groupLine, len(cfg.Groups))}
	closed := max(cfg.Closed, mvcc.FirstRevision)
	for i, id := range cfg.Groups {
		a := cfg.Applied[i]
		l.groups[i] = groupLine{id: id, index: a.Index, revision: a.Revision, epoch: a.Epoch}
	}
	l.merge = merge{queues: make([]eventQueue, len(cfg.Groups)), maxBytes: cfg.MaxHeldBytes}
	l.merge.recordGap(l.revisionLocked(), closed)
	l.closed.Store(closed)
	l.current.Store(closed)
	l.published.Store(closed)
	return l
}

// Current returns the current revision: the highest revision that this member may report to clients. It is never below
// the closed revision.
func (l *Line) Current() int64 { return l.current.Load() }

// Closed returns the closed revision: this member has applied every change up to that revision, in all groups.
func (l *Line) Closed() int64 { return l.closed.Load() }

// Published returns the revision up to which Config.Sink has received all events. It never exceeds the closed revision.
func (l *Line) Published() int64 { return l.published.Load() }

// Epoch returns the epoch in which this member is the sequencer, or 0 if it is not.
func (l *Line) Epoch() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epoch
}

// groupIndex returns the index of g in Config.Groups.
func (l *Line) groupIndex(g mvcc.GroupID) int {
	for i := range l.groups {
		if l.groups[i].id == g {
			return i
		}
	}
	panic(fmt.Sprintf("revline: no group %d", g))
}

// revisionLocked returns the greatest revision applied in any group.
func (l *Line) revisionLocked() int64 {
	var rev int64 = mvcc.FirstRevision
	for i := range l.groups {
		rev = max(rev, l.groups[i].revision)
	}
	return rev
}

// Begin makes this member the sequencer for the given epoch. New revisions continue after the greatest applied one.
// Begin returns false if another sequencer has taken over in the meantime.
//
// REQUIRES: epoch is greater than all earlier epochs.
// REQUIRES: all groups have applied every committed multi-group transaction (docs/protocol.md, 6).
func (l *Line) Begin(epoch uint64) (ok bool) {
	l.update(func() {
		if epoch <= l.epoch {
			panic(fmt.Sprintf("revline: epoch %d is not greater than the current epoch %d", epoch, l.epoch))
		}
		for i := range l.groups {
			if l.groups[i].epoch != epoch {
				// The group is in another sequencer's epoch, so this member's epoch cannot begin.
				return
			}
		}
		if l.seenRevision > l.revisionLocked() {
			// This member has applied everything from earlier epochs, yet it has heard of a higher revision. So a newer
			// sequencer has already taken over, and this epoch must not begin.
			return
		}
		ok = true
		l.epoch = epoch
		l.lastEpoch = epoch
		l.lastRevision = l.revisionLocked()
		l.promises = nil
		// Start with no revisions in flight. Any that are left from this member's previous epoch will never be applied.
		l.clearLocked()
	})
	return ok
}

// End ends this member's epoch as the sequencer. Writes in flight might still be applied. If they are not, the next
// sequencer might reuse their revisions.
func (l *Line) End() { l.update(l.endLocked) }

func (l *Line) endLocked() {
	if l.epoch == 0 {
		return
	}
	l.epoch = 0
	l.ownRevision = l.current.Load()
	l.raiseCurrent(l.seenRevision)
}

func (l *Line) clearLocked() {
	l.ownRevision = 0
	l.seenRevision = 0
	l.multiOutstanding = nil
	for i := range l.groups {
		l.groups[i].outstanding = nil
	}
}

// Next hands out the next revision for a request to group g.
// REQUIRES: this member is the sequencer.
func (l *Line) Next(g mvcc.GroupID) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastRevision++
	// Track the revision as in flight, so that reads wait for it. Skip this if the group has moved on to a newer epoch,
	// because the group will then drop the write.
	if s := &l.groups[l.groupIndex(g)]; s.epoch == l.lastEpoch {
		s.outstanding = append(s.outstanding, l.lastRevision)
	}
	return l.lastRevision
}

// SetMultiGroupScope declares the set of groups that can be changed by the multi-group requests in flight. The set must
// be complete, because a read waits for those requests only if it touches a group in the set. Each call replaces the
// previous set.
func (l *Line) SetMultiGroupScope(groups mvcc.GroupSet) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.multiGroups = groups
}

// NextMultiGroup hands out the next revision for a multi-group request. The revision is not closed until
// SettleMultiGroup is called.
func (l *Line) NextMultiGroup() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastRevision++
	l.multiOutstanding = append(l.multiOutstanding, l.lastRevision)
	return l.lastRevision
}

// NextMultiGroupAt is like NextMultiGroup, but the caller chooses the revision. Numbering continues after that
// revision.
//
// REQUIRES: revision is above all applied revisions, and no single-group write is in flight.
func (l *Line) NextMultiGroupAt(revision int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastRevision = revision
	if n := len(l.multiOutstanding); n == 0 || l.multiOutstanding[n-1] < revision {
		l.multiOutstanding = append(l.multiOutstanding, revision)
	}
}

// SettleMultiGroup records that all outstanding multi-group requests have been applied in every group, and are
// about to be answered.
func (l *Line) SettleMultiGroup() {
	l.update(func() {
		if n := len(l.multiOutstanding); n > 0 && l.epoch == 0 {
			l.appliedAfterEpochLocked(min(l.multiOutstanding[n-1], l.revisionLocked()))
		}
		l.multiOutstanding = l.multiOutstanding[:0]
	})
}

// Applied records that group g has applied a batch of log entries. Call it after the changes become readable, and
// before the clients are answered.
//
// REQUIRES: a fence that starts a new epoch is the first entry of its batch.
func (l *Line) Applied(g mvcc.GroupID, applied mvcc.Applied, out *mvcc.Outcome) {
	l.mu.Lock()
	at := l.groupIndex(g)
	l.recordAppliedLocked(&l.groups[at], applied)
	l.settleAndUnlock(at, out)
}

// Restored records that group g has jumped ahead by installing a raft snapshot. A snapshot carries no events, so none
// are published for the revisions that it skips.
func (l *Line) Restored(g mvcc.GroupID, applied mvcc.Applied) {
	l.update(func() {
		l.recordAppliedLocked(&l.groups[l.groupIndex(g)], applied)
		l.merge.recordGap(applied.Revision, l.closed.Load())
	})
}

func (l *Line) recordAppliedLocked(s *groupLine, applied mvcc.Applied) {
	fenced := s.epoch != applied.Epoch
	s.index = applied.Index
	s.revision = applied.Revision
	s.epoch = applied.Epoch
	if s.epoch > l.epoch && l.epoch != 0 {
		// A newer sequencer has taken over. NB: step down at once. This member does not know which writes the new
		// sequencer has in flight, so it can no longer compute the closed revision by itself.
		l.endLocked()
	}
	if fenced {
		// The old epoch's remaining writes will never be applied.
		s.outstanding = s.outstanding[:0]
		return
	}
	n := 0
	for n < len(s.outstanding) && s.outstanding[n] <= applied.Revision {
		n++
	}
	if n > 0 && l.epoch == 0 {
		l.appliedAfterEpochLocked(s.outstanding[n-1])
	}
	if n == len(s.outstanding) {
		s.outstanding = s.outstanding[:0]
	} else {
		s.outstanding = s.outstanding[n:]
	}
}

// appliedAfterEpochLocked is called when a former sequencer applies a write from its own epoch. It raises the current
// revision, so that the client that made the write never sees a lower revision afterwards.
func (l *Line) appliedAfterEpochLocked(revision int64) {
	l.raiseCurrent(revision)
	l.ownRevision = max(l.ownRevision, revision)
}

// update calls fn with mu held. It then recomputes the closed revision, publishes events and wakes waiters.
func (l *Line) update(fn func()) {
	l.mu.Lock()
	fn()
	l.settleAndUnlock(0, &mvcc.Outcome{})
}

// settleAndUnlock recomputes the closed revision, releases mu, publishes events and wakes waiters. The outcome argument
// holds the changes, if any, that l.groups[groupIndex] has just applied.
func (l *Line) settleAndUnlock(groupIndex int, outcome *mvcc.Outcome) {
	before := l.closed.Load()
	if l.epoch != 0 {
		l.raiseCurrent(l.revisionLocked())
	}
	closed := max(before, l.findClosedLocked())
	if closed > before {
		l.raiseCurrent(closed) // Raise the current revision first, so that it is never below the closed revision.
		l.closed.Store(closed)
	}
	if invariants.Enabled {
		l.assertLocked()
	}
	due := l.takeReadyLocked()
	sequencer := l.epoch != 0
	var dropped bool
	if closed > before && l.cfg.Sink != nil {
		var all []publication
		all, dropped = l.merge.addAndTake(groupIndex, outcome, closed)
		l.publishMu.Lock()
		l.mu.Unlock()
		from := before
		for _, p := range all {
			if invariants.Enabled {
				p.assertFollows(from)
			}
			l.publish(p)
			if l.cfg.Hashes != nil && p.missingRev == 0 && len(p.bulk) == 0 {
				l.cfg.Hashes.Add(from, p.revision, p.events, p.subs)
			}
			from = p.revision
		}
		l.published.Store(closed)
		l.publishMu.Unlock()
	} else {
		if l.cfg.Sink == nil {
			l.published.Store(closed)
		}
		l.merge.add(groupIndex, outcome)
		dropped = l.merge.enforceLimit()
		l.mu.Unlock()
	}
	if dropped {
		l.overflows.Add(1)
		if l.cfg.OnEventsDropped != nil {
			l.cfg.OnEventsDropped()
		}
	}
	if closed > before && l.cfg.OnAdvance != nil {
		l.cfg.OnAdvance()
	}
	for _, w := range due {
		w.fn(w.err)
	}
	if closed > before && sequencer && l.cfg.OnPromise != nil {
		l.cfg.OnPromise()
	}
}

// publish passes the update p to the [Sink]. REQUIRES: publishMu is held.
func (l *Line) publish(p publication) {
	if p.missingRev > 0 {
		l.cfg.Sink.Restored(p.missingRev)
	}
	switch {
	case p.missingRev >= p.revision:
	case len(p.bulk) > 0:
		l.cfg.Sink.PublishBulk(p.events, p.bulk, p.revision)
	default:
		l.cfg.Sink.Publish(p.events, p.revision)
	}
}

// ObserveRevision records that the sequencer has reached a revision, so that this member never reports a lower
// current revision to clients.
func (l *Line) ObserveRevision(revision int64) {
	if revision <= l.current.Load() {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.seenRevision = max(l.seenRevision, revision)
	if l.epoch != 0 {
		// A newer sequencer has created this revision, but we have not stepped down yet. While we are the sequencer,
		// our closed revision is derived from our current revision. Raising the current revision now would close a
		// revision that we have not applied, so leave that to endLocked.
		return
	}
	l.raiseCurrent(revision)
}

func (l *Line) raiseCurrent(rev int64) {
	if rev > l.current.Load() {
		l.current.Store(rev)
	}
}

// findClosedLocked computes the closed revision. Only the sequencer knows the revisions in flight, so other members
// rely on its promises.
func (l *Line) findClosedLocked() int64 {
	if l.epoch == 0 {
		return l.closedByPromisesLocked()
	}
	closed := l.current.Load()
	bound := func(outstanding []int64) {
		if len(outstanding) > 0 {
			closed = min(closed, outstanding[0]-1)
		}
	}
	bound(l.multiOutstanding)
	for i := range l.groups {
		bound(l.groups[i].outstanding)
	}
	return closed
}
