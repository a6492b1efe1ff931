package revline

import (
	"cmp"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// merge holds the events that the groups have applied, until the closed revision reaches them, and
// releases them in revision order.
type merge struct {
	queues []eventQueue
	// held is the size of all events in the queues, and maxBytes limits that size. The revision with the most bytes
	// does not count toward the limit, so that it can be published even if it alone exceeds the limit.
	held, maxBytes int
	// last is the revision of the most recently added event. The field largest is the queued revision with the most
	// bytes, if known.
	last, largest heldRevision
	// bulk holds the bulk deletes in revision order. They have no events in queues.
	bulk []mvcc.BulkDelete
	// missing, if not 0, is the greatest revision whose events are unavailable. The queues hold no events up to
	// that revision.
	missing int64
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

// eventOverhead is the approximate memory of an event without its key and value.
const eventOverhead = 200

func eventBytes(e *mvccpb.Event) int { return len(e.Kv.Key) + len(e.Kv.Value) + eventOverhead }

func (m *merge) init(groups, maxBytes int) {
	m.queues = make([]eventQueue, groups)
	m.maxBytes = maxBytes
}

// missed records that some events up to revision are unavailable, and drops the held events up to it.
func (m *merge) missed(revision, closed int64) {
	if revision <= closed {
		return
	}
	m.missing = max(m.missing, revision)
	m.bulk = slices.DeleteFunc(m.bulk, func(d mvcc.BulkDelete) bool { return d.Rev.Main <= m.missing })
	for i := range m.queues {
		q := &m.queues[i]
		q.drop(m, q.upTo(place{m.missing + 1, 0}))
	}
	m.gone(m.missing)
}

// pass adds a group's next events, and returns the publications up to the closed revision, in order. The result forgot
// reports whether events were dropped because they exceeded the size limit.
func (m *merge) pass(group int, out *mvcc.Outcome, closed int64) (all []publication, forgot bool) {
	n := len(out.Events)
	if m.held == 0 && m.missing == 0 && len(m.bulk)+len(out.Bulk) == 0 && (n == 0 || out.Events[n-1].Kv.ModRevision <= closed) {
		// In the usual case no event has to wait for another group, so bypass the queues.
		return []publication{{events: out.Events, revision: closed}}, false
	}
	m.add(group, out)
	all = m.takeBulk(closed)
	events, restored := m.take(closed)
	if last := len(all) - 1; last < 0 || all[last].revision < closed {
		all = append(all, publication{events: events, revision: closed, restored: restored})
	}
	return all, m.bound()
}

// add queues a group's next events. The caller must remove the events of closed revisions with m.take before it calls
// m.bound. Even a single revision may exceed the size limit, so m.bound could otherwise drop events that are ready to
// be published.
func (m *merge) add(group int, out *mvcc.Outcome) {
	for _, d := range out.Bulk {
		if d.Rev.Main > m.missing {
			at, _ := slices.BinarySearchFunc(m.bulk, d, func(a, b mvcc.BulkDelete) int {
				return cmp.Or(cmp.Compare(a.Rev.Main, b.Rev.Main), cmp.Compare(a.Rev.Sub, b.Rev.Sub))
			})
			m.bulk = slices.Insert(m.bulk, at, d)
		}
	}
	q := &m.queues[group]
	for i, e := range out.Events {
		if e.Kv.ModRevision <= m.missing {
			continue
		}
		q.events = append(q.events, e)
		q.subs = append(q.subs, out.Subs[i])
		m.hold(e)
	}
}

// hold adds the size of a new event to the totals.
func (m *merge) hold(e *mvccpb.Event) {
	n := eventBytes(e)
	m.held += n
	if m.last.revision != e.Kv.ModRevision {
		m.last = heldRevision{revision: e.Kv.ModRevision}
	}
	if m.last.bytes += n; m.last.bytes > m.largest.bytes {
		m.largest = m.last
	}
}

// gone records that the events up to revision are no longer held.
func (m *merge) gone(revision int64) {
	if m.largest.revision <= revision {
		m.largest = heldRevision{}
	}
}

// bound drops all events if they exceed maxBytes, and reports whether it did.
func (m *merge) bound() (forgot bool) {
	if m.held-m.largest.bytes <= m.maxBytes {
		return false
	}
	for i := range m.queues {
		if q := &m.queues[i]; len(q.events) > 0 {
			m.missing = max(m.missing, q.at(len(q.events)-1).main)
		}
		m.queues[i] = eventQueue{}
	}
	if n := len(m.bulk); n > 0 {
		m.missing = max(m.missing, m.bulk[n-1].Rev.Main)
		m.bulk = nil
	}
	m.held, m.largest = 0, heldRevision{}
	return true
}

// publication is one update for the sink: the events up to revision, and the spans of that revision's bulk deletes. The
// field restored, if not 0, is the revision up to which events are missing.
type publication struct {
	events             []*mvccpb.Event
	bulk               []mvcc.Span
	revision, restored int64
}

// takeBulk removes and returns the events up to the last closed revision that contains a bulk delete. Each such
// revision gets its own publication.
func (m *merge) takeBulk(closed int64) (all []publication) {
	for len(m.bulk) > 0 && m.bulk[0].Rev.Main <= closed {
		main := m.bulk[0].Rev.Main
		if before, restored := m.take(main - 1); len(before) > 0 || restored > 0 {
			all = append(all, publication{events: before, revision: main - 1, restored: restored})
		}
		p := publication{revision: main}
		for len(m.bulk) > 0 && m.bulk[0].Rev.Main == main {
			p.bulk = append(p.bulk, m.bulk[0].Span())
			m.bulk = m.bulk[1:]
		}
		p.events, p.restored = m.take(main)
		all = append(all, p)
	}
	return all
}

// take removes and returns the events up to the closed revision. The result restored, if not 0, is the revision up to
// which events are missing.
func (m *merge) take(closed int64) (events []*mvccpb.Event, restored int64) {
	if m.missing > 0 {
		restored = min(m.missing, closed)
		if m.missing <= closed {
			m.missing = 0
		}
	}
	// Usually only one group has events, and all their revisions are closed. The loop then takes them in one step,
	// without a copy.
	for {
		q, upTo := m.next(closed)
		if q == nil {
			m.gone(closed)
			return events, restored
		}
		n := q.upTo(upTo)
		if n == 0 {
			panic(fmt.Sprintf("revline: two groups have an event at revision %d.%d", upTo.main, upTo.sub))
		}
		if events == nil {
			events = q.events[:n:n]
		} else {
			events = append(events, q.events[:n]...)
		}
		q.drop(m, n)
	}
}

// place is the position of an event: its main revision and its sub revision.
type place struct {
	main int64
	sub  uint32
}

func (p place) less(q place) bool { return p.main < q.main || p.main == q.main && p.sub < q.sub }

func (q *eventQueue) at(i int) place { return place{q.events[i].Kv.ModRevision, q.subs[i]} }

// upTo returns the number of events that sort before end.
func (q *eventQueue) upTo(end place) int {
	n := 0
	for n < len(q.events) && q.at(n).less(end) {
		n++
	}
	return n
}

// drop removes the first n events.
func (q *eventQueue) drop(m *merge, n int) {
	for _, e := range q.events[:n] {
		m.held -= eventBytes(e)
	}
	if n == len(q.events) {
		*q = eventQueue{}
		return
	}
	q.events, q.subs = q.events[n:], q.subs[n:]
}

// next returns the queue with the oldest event, or nil if that event's revision is not closed. The caller may take the
// events of that queue that sort before upTo. The result upTo is the position of the oldest event in any other queue,
// or the start of the first revision that is not closed, whichever is earlier.
func (m *merge) next(closed int64) (least *eventQueue, upTo place) {
	upTo = place{closed + 1, 0}
	for i := range m.queues {
		q := &m.queues[i]
		if len(q.events) == 0 {
			continue
		}
		switch first := q.at(0); {
		case least == nil && first.less(upTo):
			least = q
		case least == nil:
		case first.less(least.at(0)):
			upTo, least = least.at(0), q
		case first.less(upTo):
			upTo = first
		}
	}
	return least, upTo
}
