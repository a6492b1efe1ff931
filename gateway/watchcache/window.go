package watchcache

import (
	"bytes"
	"cmp"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// sectionBatches is the maximum number of batches in a [section].
const sectionBatches = 256

// batch holds the events of one call to Publish, and the store's revision after them.
type batch struct {
	events   []*Event
	revision int64
}

// section is a node in the [window]'s linked list. A reader needs a lock only to find its first section.
type section struct {
	// base is the revision just before the section's events.
	base    int64
	batches [sectionBatches]batch
	// n is the number of elements of section.batches that readers may use. It is final once section.next is set.
	n    atomic.Int32
	next atomic.Pointer[section]
	// evicted is set when the section leaves the window.
	evicted atomic.Bool
	// wasReset is set if window.reset evicted the section. Read it only after seeing that section.evicted is set.
	wasReset bool
	// scanned counts the events that watchers have set out to scan since sorted was last set.
	scanned atomic.Int64
	// sorted is the index of the section's first batches, or nil. sortMu lets one watcher at a time make it.
	sorted atomic.Pointer[sortedBatches]
	sortMu sync.Mutex
	// bulk is the bulk delete in this section, or nil. A bulk delete's revision gets a section to itself. To avoid a
	// data race, read this field only after seeing that the section is non-empty (section.n > 0).
	bulk *bulk
	// These fields hold the section's size in bytes and its number of events. A bulk delete's events are counted only
	// after they have been read from the store.
	bytes, events int64
}

// keyedEvent is an event with its position in one [section] of the window.
type keyedEvent struct {
	event *Event
	index int
}

// keyedEvents holds the events of one [section] of the window, sorted by key and then by their original order.
type keyedEvents []keyedEvent

// sortedBatches has the events of the first n batches of a [section].
type sortedBatches struct {
	keyedEvents
	n int
}

// scansBeforeSort is how often watchers scan a section before the hub indexes its events by key. That costs about as much.
const scansBeforeSort = 16

// index returns the section's index, or nil, for a watcher that is about to read the batches [first, end). It counts the
// events that the watcher would have to scan, and sorts the batches once that pays.
//
// NB: count before the scan. Otherwise a crowd begins a thousand scans before the first ones have ended.
func (sec *section) index(first, end int) *sortedBatches {
	sorted := sec.sorted.Load()
	if sorted != nil {
		first = max(first, sorted.n)
	}
	if first >= end {
		return sorted
	}
	total := numEvents(sec.batches[:end])
	if sec.scanned.Add(numEvents(sec.batches[first:end])) <= scansBeforeSort*total {
		return sorted
	}
	sec.sortMu.Lock()
	defer sec.sortMu.Unlock()
	if sec.sorted.Load() == sorted { // Otherwise another watcher has just done it.
		events := make([]*Event, 0, total)
		for _, b := range sec.batches[:end] {
			events = append(events, b.events...)
		}
		sec.sorted.Store(&sortedBatches{sortEvents(events), end})
		sec.scanned.Store(0)
	}
	return sec.sorted.Load()
}

func numEvents(batches []batch) (n int64) {
	for i := range batches {
		n += int64(len(batches[i].events))
	}
	return n
}

// sortEvents returns events sorted by key.
func sortEvents(events []*Event) keyedEvents {
	sorted := make(keyedEvents, len(events))
	for i, e := range events {
		sorted[i] = keyedEvent{e, i}
	}
	slices.SortFunc(sorted, func(a, b keyedEvent) int {
		return cmp.Or(bytes.Compare(a.event.kv.Key, b.event.kv.Key), a.index-b.index)
	})
	return sorted
}

// A key range is dense if it has more than minDenseEvents, and more than 1/denseShare of a section's events.
const (
	minDenseEvents = 64
	denseShare     = 16
)

// isDense reports whether a scan of the section is the better way to read [start, end). A scan can stop after a short
// chunk, but find collects and sorts all events of the range.
func (k keyedEvents) isDense(start, end []byte) bool {
	i := k.search(start) + max(minDenseEvents, len(k)/denseShare)
	return i < len(k) && contains(start, end, k[i].event.kv.Key)
}

// search returns the index of the first event whose key is not below the given one.
func (k keyedEvents) search(key []byte) int {
	return sort.Search(len(k), func(i int) bool { return bytes.Compare(k[i].event.kv.Key, key) >= 0 })
}

// find appends the events in the key range [start, end) to dst, in their original order.
func (k keyedEvents) find(start, end []byte, dst []keyedEvent) []keyedEvent {
	from := k.search(start)
	keys := 0
	for i := from; i < len(k); i++ {
		key := k[i].event.kv.Key
		if !contains(start, end, key) {
			break
		}
		if i == from || !bytes.Equal(key, k[i-1].event.kv.Key) {
			keys++
		}
		dst = append(dst, k[i])
	}
	if keys > 1 {
		slices.SortFunc(dst, func(a, b keyedEvent) int { return a.index - b.index })
	}
	return dst
}

// window holds the recently published events of all keys, in revision order.
type window struct {
	// maxBytes and maxEvents limit the window, but its last two sections are always kept.
	maxBytes, maxEvents int64
	// recent is a soft limit on the memory for recent events. The window may exceed it to keep events that have yet to
	// be distributed to watchers.
	recent *recentLimit
	// fannedOutRev points to [Hub.fannedOutRev], the revision up to which events have been fanned out to watchers.
	fannedOutRev *atomic.Int64
	// behind points to the hub's number of watchers that are catching up.
	behind *atomic.Int64
	// These two fields count the window's bytes and events.
	bytes, events atomic.Int64
	// published is the revision of the last batch. It is updated before that batch becomes visible to readers.
	published atomic.Int64
	// Invariant: the window has every event with a revision above start.
	start atomic.Int64
	// last is the section to which window.publish appends. Hub.publishMu guards it.
	last *section
	// onEvents, if set, is called with each new batch of events, just before the batch is published.
	onEvents func(events []*Event)
	// onBulk, if set, is called just before a bulk delete is published. It runs after onEvents.
	onBulk func(b *bulk)

	// mu guards the field window.sections. The lock is held only briefly, and no other lock is taken meanwhile.
	mu       sync.Mutex
	sections []*section
}

// publish appends a batch to the window, and reports whether it added a [section]. bulkDelete may be nil.
//
// REQUIRES: Hub.publishMu is held, and reset has been called.
func (w *window) publish(events []*mvccpb.Event, revision int64, bulkDelete *bulk) (addedSection bool) {
	before := w.published.Load()
	// Skip the events of revisions that are already published.
	for len(events) > 0 && events[0].Kv.ModRevision <= before {
		events = events[1:]
	}
	if revision <= before {
		return false
	}
	b := batch{revision: revision}
	size := 0
	if len(events) > 0 {
		b.events = make([]*Event, len(events))
		for i, ev := range events {
			b.events[i] = newEvent(ev)
			size += b.events[i].bytes
		}
		if w.onEvents != nil {
			w.onEvents(b.events)
		}
	}
	if bulkDelete != nil && w.onBulk != nil {
		w.onBulk(bulkDelete)
	}

	sec := w.last
	n := sec.n.Load()
	if n == sectionBatches || (n > 0 && (bulkDelete != nil || sec.bulk != nil || sec.bytes >= w.limit()/8)) {
		sec = w.extend(sec, before)
		n = 0
		addedSection = true
	}
	if bulkDelete != nil {
		w.mu.Lock()
		sec.bulk = bulkDelete
		w.mu.Unlock()
	}
	sec.batches[n] = b
	sec.bytes += int64(size)
	sec.events += int64(len(b.events))
	w.bytes.Add(int64(size))
	w.events.Add(int64(len(b.events)))
	w.published.Store(revision)
	sec.n.Store(n + 1)
	return addedSection
}

// limit returns the window's target size in bytes. Above this size, the window drops old events once they have been
// distributed to watchers.
func (w *window) limit() int64 {
	// Events from the store cost so much more that a watcher might never catch up with them.
	if w.behind.Load() > 0 {
		return w.maxBytes
	}
	return w.recent.limit(w.maxBytes)
}

// isFullLocked reports whether the window should drop its oldest section, which ends at revision oldestEnd.
func (w *window) isFullLocked(oldestEnd int64) bool {
	size := w.bytes.Load()
	// w.limit() is a soft limit. It applies only once the hub has distributed the oldest section's events to watchers.
	// w.fannedOutRev is the last distributed revision.
	//
	// NB: use <, not <=. The hub's read position can stay in a section until the hub distributes a later revision.
	return size > w.maxBytes || w.events.Load() > w.maxEvents || (size > w.limit() && oldestEnd < w.fannedOutRev.Load())
}

// extend appends an empty section to the window and returns that section. It drops the oldest sections if the window is
// full. sec must be the current last section.
func (w *window) extend(sec *section, base int64) *section {
	next := &section{base: base}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sections = append(w.sections, next)
	drop := 0
	for drop < len(w.sections)-2 && w.isFullLocked(w.sections[drop+1].base) {
		old := w.sections[drop]
		w.bytes.Add(-old.bytes)
		w.events.Add(-old.events)
		old.evicted.Store(true)
		drop++
	}
	clear(w.sections[:drop])
	w.sections = w.sections[drop:]
	w.start.Store(w.sections[0].base)
	sec.next.Store(next)
	w.last = next
	return next
}

// grow increases the window's size after the events of a bulk delete have been read from the store. It does nothing if
// the window has already dropped the bulk delete.
func (w *window) grow(b *bulk, size, events int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, sec := range w.sections {
		if sec.bulk == b {
			sec.bytes += size
			sec.events += events
			w.bytes.Add(size)
			w.events.Add(events)
		}
	}
}

// reset empties the window, which then begins after revision base. REQUIRES: Hub.publishMu is held.
func (w *window) reset(base int64) {
	sec := &section{base: base}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, old := range w.sections {
		old.wasReset = true
		old.evicted.Store(true)
	}
	w.sections = []*section{sec}
	w.bytes.Store(0)
	w.events.Store(0)
	w.start.Store(base)
	w.published.Store(max(base, w.published.Load()))
	w.last = sec
}

// prepend inserts the revisions (base, lastRevision] at the front of the window, and reports whether it did so. It does
// nothing unless the window begins right after lastRevision.
//
// REQUIRES: Hub.publishMu is held.
func (w *window) prepend(base, lastRevision int64, revisions []batch) (done bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.start.Load() != lastRevision {
		return false
	}
	var sections []*section
	for batches := range slices.Chunk(revisions, sectionBatches) {
		sec := &section{base: base}
		n := copy(sec.batches[:], batches)
		sec.n.Store(int32(n))
		for _, b := range batches {
			sec.events += int64(len(b.events))
			sec.bytes += bytesOf(b.events)
		}
		w.bytes.Add(sec.bytes)
		w.events.Add(sec.events)
		base = batches[n-1].revision
		sections = append(sections, sec)
	}
	if len(sections) == 0 {
		return false
	}
	for i, sec := range sections[1:] {
		sections[i].next.Store(sec)
	}
	sections[len(sections)-1].next.Store(w.sections[0])
	w.sections = append(sections, w.sections...)
	w.start.Store(sections[0].base)
	return true
}

// find returns the position from which to read the events at or after the given revision. It returns false if the
// window does not reach back that far.
func (w *window) find(from int64) (p position, ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	after := sort.Search(len(w.sections), func(i int) bool { return w.sections[i].base >= from })
	if after == 0 {
		return position{}, false
	}
	p.sec = w.sections[after-1]
	p.i = sort.Search(int(p.sec.n.Load()), func(i int) bool { return p.sec.batches[i].revision >= from })
	return p, true
}

// tail returns the position after the last batch, and that batch's revision.
func (w *window) tail() (position, int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	sec := w.sections[len(w.sections)-1]
	n := int(sec.n.Load())
	if n == 0 {
		return position{sec, 0}, sec.base
	}
	return position{sec, n}, sec.batches[n-1].revision
}

// position is a read position in the [window]. It points just before sec.batches[i].
type position struct {
	sec *section
	i   int
}

// next returns the batch at p, and advances p past it. It returns nil if there is no batch yet.
func (p *position) next() *batch {
	for {
		if p.i < int(p.sec.n.Load()) {
			p.i++
			return &p.sec.batches[p.i-1]
		}
		next := p.sec.next.Load()
		if next == nil {
			return nil
		}
		if p.i == int(p.sec.n.Load()) {
			*p = position{next, 0}
		}
	}
}

// more reports whether the window has more event batches to read from position p.
func (p *position) more() bool {
	return p.i < int(p.sec.n.Load()) || p.sec.next.Load() != nil
}
