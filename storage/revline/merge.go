package revline

import (
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// merge combines the events of all groups in revision order. It holds each event until its revision is closed.
type merge struct {
	queues []eventQueue
	// queuedBytes is the size of all events in the queues.
	queuedBytes int
	// maxBytes is Config.MaxHeldBytes.
	maxBytes int
	// last is the most recently queued revision, with the size of its events so far.
	last heldRevision
	// largest is the queued revision whose events take the most bytes. It is approximate: when that revision is
	// dequeued, the field is reset to zero without searching for the next largest.
	largest heldRevision
	// bulk holds the bulk deletes in revision order. Their events are not in merge.queues.
	bulk []mvcc.BulkDelete
	// missingRev is the last revision of a gap in the events, or 0 if there is no gap. The queues hold only events
	// after this revision. A gap occurs, for example, when a raft snapshot is applied.
	missingRev int64
}

// heldRevision records the total size of one revision's events.
type heldRevision struct {
	revision int64
	bytes    int
}

// eventQueue holds one group's events, in revision order.
type eventQueue struct {
	events []*mvccpb.Event
	subs   []uint32
}

// eventOverhead is the approximate size of an event in bytes, without its key and value.
const eventOverhead = 200

func eventBytes(e *mvccpb.Event) int { return len(e.Kv.Key) + len(e.Kv.Value) + eventOverhead }

// recordGap is called when the events up to the given revision are incomplete. It records the gap, and drops the queued
// events up to that revision. It does nothing if the revision is already closed.
func (m *merge) recordGap(revision, closed int64) {
	if revision <= closed {
		return
	}
	m.missingRev = max(m.missingRev, revision)
	m.bulk = slices.DeleteFunc(m.bulk, func(d mvcc.BulkDelete) bool { return d.Rev.Main <= m.missingRev })
	for i := range m.queues {
		q := &m.queues[i]
		q.drop(m, q.countBefore(eventPosition{m.missingRev + 1, 0}))
	}
	m.resetLargestUpTo(m.missingRev)
}

// addAndTake queues a group's new events. It then dequeues all events up to the closed revision, and returns them as
// ordered publications. If the remaining events exceed m.maxBytes, addAndTake discards them and returns dropped = true.
func (m *merge) addAndTake(group int, out *mvcc.Outcome, closed int64) (all []publication, dropped bool) {
	n := len(out.Events)
	if m.queuedBytes == 0 && m.missingRev == 0 && len(m.bulk)+len(out.Bulk) == 0 &&
		(n == 0 || out.Events[n-1].Kv.ModRevision <= closed) {
		// In the usual case no event has to wait for another group, so bypass the queues.
		return []publication{{events: out.Events, subs: out.Subs, revision: closed}}, false
	}
	m.add(group, out)
	all = m.takeBulk(closed)
	rest := m.take(closed)
	if last := len(all) - 1; last < 0 || all[last].revision < closed {
		all = append(all, rest)
	}
	return all, m.enforceLimit()
}

// add puts a group's newly applied events in the group's queue. It does not enforce m.maxBytes.
func (m *merge) add(group int, out *mvcc.Outcome) {
	for _, d := range out.Bulk {
		if d.Rev.Main > m.missingRev {
			at, _ := slices.BinarySearchFunc(m.bulk, d, func(a, b mvcc.BulkDelete) int { return a.Rev.Compare(b.Rev) })
			m.bulk = slices.Insert(m.bulk, at, d)
		}
	}
	q := &m.queues[group]
	for i, e := range out.Events {
		if e.Kv.ModRevision <= m.missingRev {
			continue
		}
		q.events = append(q.events, e)
		q.subs = append(q.subs, out.Subs[i])
		m.hold(e)
	}
}

// hold adds a newly queued event to the size counters.
func (m *merge) hold(e *mvccpb.Event) {
	n := eventBytes(e)
	m.queuedBytes += n
	if m.last.revision != e.Kv.ModRevision {
		m.last = heldRevision{revision: e.Kv.ModRevision}
	}
	if m.last.bytes += n; m.last.bytes > m.largest.bytes {
		m.largest = m.last
	}
}

// resetLargestUpTo clears m.largest if that revision is no longer queued. Call it after dequeuing all events up to
// removedRev.
func (m *merge) resetLargestUpTo(removedRev int64) {
	if m.largest.revision <= removedRev {
		m.largest = heldRevision{}
	}
}

// enforceLimit drops all queued events if they exceed m.maxBytes, and reports whether it did.
//
// NB: the caller must first dequeue the events that are ready to publish, so that they are not lost.
func (m *merge) enforceLimit() (dropped bool) {
	// Leave the biggest transaction out of the total, so that a single huge transaction never exceeds the limit by
	// itself.
	if m.queuedBytes-m.largest.bytes <= m.maxBytes {
		return false
	}
	for i := range m.queues {
		if q := &m.queues[i]; len(q.events) > 0 {
			m.missingRev = max(m.missingRev, q.at(len(q.events)-1).main)
		}
		m.queues[i] = eventQueue{}
	}
	if n := len(m.bulk); n > 0 {
		m.missingRev = max(m.missingRev, m.bulk[n-1].Rev.Main)
		m.bulk = nil
	}
	m.queuedBytes = 0
	m.largest = heldRevision{}
	return true
}

// publication is one update for the [Sink].
type publication struct {
	events []*mvccpb.Event
	// subs holds the sub-revision of each event.
	subs []uint32
	// bulk holds the spans of the revision's bulk deletes.
	bulk     []mvcc.Span
	revision int64
	// missingRev, if not 0, is the last revision whose events are missing. The Sink is told about this gap before it
	// receives the rest of the update.
	missingRev int64
}

// takeBulk dequeues the bulk deletes up to the closed revision, together with the events before them. It returns a
// separate publication for each revision that has a bulk delete, because Sink.PublishBulk takes one revision at a time.
func (m *merge) takeBulk(closed int64) (all []publication) {
	for len(m.bulk) > 0 && m.bulk[0].Rev.Main <= closed {
		main := m.bulk[0].Rev.Main
		if before := m.take(main - 1); len(before.events) > 0 || before.missingRev > 0 {
			all = append(all, before)
		}
		p := m.take(main)
		for len(m.bulk) > 0 && m.bulk[0].Rev.Main == main {
			p.bulk = append(p.bulk, m.bulk[0].Span())
			m.bulk = m.bulk[1:]
		}
		all = append(all, p)
	}
	return all
}

// take removes the events up to closedRev from the queues, and returns them.
func (m *merge) take(closedRev int64) publication {
	p := publication{revision: closedRev}
	if m.missingRev > 0 {
		p.missingRev = min(m.missingRev, closedRev)
		if m.missingRev <= closedRev {
			m.missingRev = 0
		}
	}
	// Merge the groups' queues. Usually only one queue has events, and its slice is returned without a copy.
	for {
		q, end := m.next(closedRev)
		if q == nil {
			m.resetLargestUpTo(closedRev)
			return p
		}
		n := q.countBefore(end)
		if n == 0 {
			panic(fmt.Sprintf("revline: two groups have an event at revision %d.%d", end.main, end.sub))
		}
		if p.events == nil {
			p.events = q.events[:n:n]
			p.subs = q.subs[:n:n]
		} else {
			p.events = append(p.events, q.events[:n]...)
			p.subs = append(p.subs, q.subs[:n]...)
		}
		q.drop(m, n)
	}
}

// eventPosition is the position of an event: its main revision and its sub revision.
type eventPosition struct {
	main int64
	sub  uint32
}

func (p eventPosition) less(q eventPosition) bool {
	return p.main < q.main || (p.main == q.main && p.sub < q.sub)
}

func (q *eventQueue) at(i int) eventPosition {
	return eventPosition{q.events[i].Kv.ModRevision, q.subs[i]}
}

// countBefore returns the number of events that sort before end.
func (q *eventQueue) countBefore(end eventPosition) int {
	n := 0
	for n < len(q.events) && q.at(n).less(end) {
		n++
	}
	return n
}

// drop removes the first n events.
func (q *eventQueue) drop(m *merge, n int) {
	for _, e := range q.events[:n] {
		m.queuedBytes -= eventBytes(e)
	}
	if n == len(q.events) {
		*q = eventQueue{}
		return
	}
	q.events = q.events[n:]
	q.subs = q.subs[n:]
}

// next returns the queue with the oldest event, or nil if no event is at or below the closed revision. The caller may
// drain that queue up to endPos, exclusive.
func (m *merge) next(closed int64) (oldest *eventQueue, endPos eventPosition) {
	endPos = eventPosition{closed + 1, 0}
	for i := range m.queues {
		q := &m.queues[i]
		if len(q.events) == 0 {
			continue
		}
		switch first := q.at(0); {
		case oldest == nil && first.less(endPos):
			oldest = q
		case oldest == nil:
		case first.less(oldest.at(0)):
			endPos, oldest = oldest.at(0), q
		case first.less(endPos):
			endPos = first
		}
	}
	return oldest, endPos
}
