package watchcache

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Source is the store as the hub sees it. All methods may be called concurrently.
type Source interface {
	// Revision returns the highest revision that may be shown to clients.
	Revision() int64
	// Closed returns the highest revision up to which every change can be read.
	Closed() int64
	// Compacted returns the compacted revision, or 0.
	Compacted() int64
	// Bytes returns the total size of all versions of all keys.
	Bytes() int64
	// Changes calls fn for every change of [key, end) in the revisions [from, to], in order. The events come from one
	// consistent view and have no PrevKv. fn may keep them.
	//
	// Changes returns fn's first error. It also fails if the first requested revision is below the compacted revision.
	Changes(ctx context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error) error
	// Previous returns a key as it was just before revision rev, or nil if it did not exist. It may
	// fail if rev-1 is compacted.
	Previous(key []byte, rev int64) (*mvccpb.KeyValue, error)
	// ChangesAt pins a view of one revision's changes, or fails if the revision is compacted. Call each() to iterate
	// over the changes, and done() to release the view. The events are as described for Source.Changes.
	ChangesAt(revision int64) (each func(ctx context.Context, fn func(*mvccpb.Event) error) error, done func(), err error)
}

// Config configures a Hub. Zero values select the defaults.
type Config struct {
	// Registerer, if set, registers the metrics.
	Registerer prometheus.Registerer
	// WindowBytes and WindowEvents limit the window of recent events. The defaults are 64 MiB and 100,000. A small
	// store gets a smaller window; see recentLimit.
	WindowBytes, WindowEvents int64
	// PreloadRevisions limits how many past revisions Start reads into the window. Preloading fills at most an eighth
	// of WindowBytes. The default is 10,000; a negative value disables preloading.
	PreloadRevisions int64
	// PreviousBytes limits the cache of recently written versions, which supplies PrevKv. The default is 16 MiB. A
	// small store gets a smaller cache; see recentLimit.
	//
	// Most of the cached versions share their memory with the window of recent events.
	PreviousBytes int
	// Resources, if set, maps each key to its Kubernetes resource. The hub keeps the recent events of each resource in
	// an [eventBuffer]. It also caches the objects of resources that are listed repeatedly.
	Resources Resources
	// BufferEvents limits the number of events in each resource's [eventBuffer]. The default is 10,000. A negative
	// value disables these buffers and the caching of objects, except for the resources in BufferSizes.
	BufferEvents int
	// BufferSizes overrides BufferEvents by resource path. A size of 0 disables the cache for that resource.
	BufferSizes map[string]int
	// MaxBytes limits the total size of the resources' event buffers, the cached objects, and the previous values
	// (PrevKv) attached to events. Previous values take at most a quarter of MaxBytes. The default is 256 MiB.
	//
	// Events and previous values also have limits that grow with the store's size (see recentLimit), so that a small
	// store needs little memory.
	MaxBytes int64
	// MaxPendingEvents limits the events that are buffered for each watched key or range (see [span]). If one revision
	// has more events than that, watchers read it from the hub's window of recent events instead. The default is 1024.
	MaxPendingEvents int
	// MaxWatchers limits the watchers of all streams. The default is 1,000,000.
	MaxWatchers int64
	// MaxWatchKeyBytes limits the total length of the keys and range ends of all watchers. The default is 512 MiB.
	MaxWatchKeyBytes int64
	// MaxStoreReads limits how many streams may read events from the store at once. The default is 4.
	MaxStoreReads int
	// ChunkEvents and ChunkBytes limit a chunk: the events that one call of Stream.Next returns. A revision
	// is never split, even if it exceeds these limits. The defaults are 1000 and 1 MiB.
	ChunkEvents, ChunkBytes int
	// ChunkRevisions limits the work that a watcher does in one step while it catches up. A step reads at most this
	// many revisions from the store, or scans roughly this many events in the window. The default is 10,000.
	ChunkRevisions int64
	// MaxRevisionBytes limits the size of a revision whose events are loaded from the store all at once.
	// Stream.ReadLarge delivers a revision with more bytes in parts. The default is 16 MiB.
	//
	// The hub does not know the size of previous values. The caller of Hub.WithPrevious applies the limit to them.
	MaxRevisionBytes int
}

func (c Config) withDefaults() Config {
	orDefault(&c.WindowBytes, 64<<20)
	orDefault(&c.WindowEvents, 100_000)
	if c.PreloadRevisions == 0 {
		c.PreloadRevisions = 10_000
	}
	orDefault(&c.PreviousBytes, 16<<20)
	if c.BufferEvents == 0 {
		c.BufferEvents = 10_000
	}
	orDefault(&c.MaxBytes, 256<<20)
	orDefault(&c.MaxPendingEvents, 1024)
	orDefault(&c.MaxWatchers, 1_000_000)
	orDefault(&c.MaxWatchKeyBytes, 512<<20)
	orDefault(&c.MaxStoreReads, 4)
	orDefault(&c.ChunkEvents, 1000)
	orDefault(&c.ChunkBytes, 1<<20)
	orDefault(&c.ChunkRevisions, 10_000)
	orDefault(&c.MaxRevisionBytes, 16<<20)
	return c
}

func orDefault[T int | int64](v *T, def T) {
	if *v <= 0 {
		*v = def
	}
}

// Errors that the methods of [Stream] return.
var (
	// ErrClosed is returned by a Stream after the hub was closed.
	ErrClosed = errors.New("watchcache: closed")
	// ErrTooManyWatchers is returned by Stream.Add when Config.MaxWatchers or Config.MaxWatchKeyBytes is reached.
	ErrTooManyWatchers = errors.New("watchcache: too many watchers")
)

// eventsPerPass limits how many events the hub distributes while it holds Hub.mu. A pass can exceed the limit, because
// it never splits the events of one Publish.
const eventsPerPass = 512

// Hub delivers events to watchers. Publish may be called before Start; watchers may be added only after Start.
type Hub struct {
	cfg    Config
	source Source // set by Start
	window window
	recent recentLimit
	// resources holds each resource's cached events and objects. This cache can retain events that Hub.window has
	// already dropped.
	resources resources

	// fanned is the revision up to which events have been fanned out. This means that every watcher with new events up
	// to this revision has been added to its stream's inbox; see invariant 4 in doc.go. Changing fanned requires mu.
	fanned atomic.Int64
	// asleep is set while the hub's goroutine waits for a wake-up.
	asleep atomic.Bool
	wake   chan struct{} // has a buffer of one
	stop   chan struct{}
	done   chan struct{} // closed when Hub.run returns
	close  sync.Once

	// reads is a semaphore of size Config.MaxStoreReads.
	reads chan struct{}
	// attachments tracks the previous values (PrevKv) that are attached to events, and limits their total size.
	attachments attachments
	// previousMu keeps several watchers from reading the same previous value from the store at once. The mutexes are
	// striped by the event's revision.
	previousMu [previousLocks]sync.Mutex

	counts

	// bulksMu guards pendingBulks. No other lock is taken while it is held.
	bulksMu sync.Mutex
	// pendingBulks holds the bulk deletes that resolveBulks has not handled yet.
	pendingBulks []*bulk
	// hasPendingBulks lets resolveBulks check for pending bulk deletes without taking bulksMu. It is set after each
	// addition to pendingBulks.
	hasPendingBulks atomic.Bool

	// publishMu serializes publishers. The locks of the window and of the resources may be taken
	// while it is held.
	publishMu sync.Mutex

	// mu guards the fields below. While mu is held, the locks of the spans, of the window and of Hub.attachments may be
	// taken. The hub releases mu before waking streams.
	mu sync.Mutex
	// pos is the hub's read position in the window: the next batch to distribute to the spans.
	pos position
	// appended is the last revision that the hub has distributed from the window to the spans' logs.
	appended int64
	index    index
	// wakePending is true while the hub has distributed events, but has yet to wake their watchers. The revision
	// Hub.fanned must not rise meanwhile, because streams report that revision as progress, and would skip these events
	// (invariant 4 in doc.go).
	wakePending bool
	// previousWanted counts the watchers that want PrevKv.
	previousWanted int
	// previous is the cache that supplies PrevKv. It is updated only while at least one watcher wants PrevKv.
	previous previousValues
	// logs[logsAt:] is a queue of the spans whose event logs dropOldLocked trims. Every [span] that holds events is in
	// the queue exactly once.
	logs   []*span
	logsAt int

	// These slices are scratch space of the hub's goroutine.
	touched, found []*span
	wakeUps        []wakeUp

	// waitMu guards the map below. No other lock is taken while it is held.
	waitMu sync.Mutex
	// waiting maps a stream to the revision that it waits for. The hub wakes the stream once it has fanned out all
	// events up to that revision (see Hub.fanned).
	waiting map[*Stream]int64
	// waitingCount is len(waiting), readable without the lock.
	waitingCount atomic.Int32
}

// wakeUp is a pending wake-up for the idle watchers of one [span].
type wakeUp struct {
	sp          *span
	idle        []*Watcher
	minRevision int64 // the watchers' unread events are at or above this revision
}

// NewHub returns a hub that is ready for [Hub.Publish]. It panics if the hub's metrics are already registered with
// cfg.Registerer.
func NewHub(cfg Config) *Hub {
	cfg = cfg.withDefaults()
	h := &Hub{
		cfg:     cfg,
		wake:    make(chan struct{}, 1),
		stop:    make(chan struct{}),
		done:    make(chan struct{}),
		reads:   make(chan struct{}, cfg.MaxStoreReads),
		waiting: map[*Stream]int64{},
	}
	h.recent.update(0)
	h.previous.maxBytes, h.previous.recent = int64(cfg.PreviousBytes), &h.recent
	h.window.maxBytes, h.window.maxEvents = cfg.WindowBytes, cfg.WindowEvents
	h.window.recent, h.window.fanned = &h.recent, &h.fanned
	h.resources.init(&cfg, &h.window.published)
	h.window.onEvents, h.window.onBulk = h.resources.addEvents, h.resources.invalidate
	h.attachments.maxBytes, h.attachments.total, h.attachments.recent = cfg.MaxBytes/4, &h.resources.bytes, &h.recent
	h.resources.recent = &h.recent
	if cfg.Registerer != nil {
		h.register(cfg.Registerer)
	}
	return h
}

// Publish passes events to the hub, and reports that the store has reached revision. It never waits for
// watchers. The events must be in revision order, and must make up whole revisions. The slice may be empty.
// The caller must not modify the events afterwards.
//
// REQUIRES: the changes can already be read from the Source.
// REQUIRES: Publish is called after every increase of Source.Closed.
func (h *Hub) Publish(events []*mvccpb.Event, revision int64) {
	h.publishMu.Lock()
	if h.window.last == nil {
		base := revision
		if len(events) > 0 {
			base = events[0].Kv.ModRevision - 1
		}
		h.resetLocked(base)
	}
	addedSegment := h.window.publish(events, revision, nil)
	h.publishMu.Unlock()
	// Without watchers, wake the hub only when the window gets a new [segment]. The hub must still move its read
	// position, which would otherwise keep all old segments of the window in memory.
	//
	// NB: a concurrent Stream.Add cannot miss this batch. Publish stores the revision and then reads h.watchers. Add
	// increments h.watchers and then reads the revision. So at least one of them sees the other's write.
	if addedSegment || h.watchers.Load() > 0 {
		h.maybeWake()
	}
}

// Restored notifies the hub that the store has jumped to revision, for example after a snapshot. The skipped events are
// never published, so watchers read them from the store.
func (h *Hub) Restored(revision int64) {
	h.publishMu.Lock()
	h.resetLocked(max(revision, h.window.published.Load()))
	h.publishMu.Unlock()
	h.maybeWake()
}

func (h *Hub) maybeWake() {
	if h.asleep.Load() && h.asleep.CompareAndSwap(true, false) {
		h.wake <- struct{}{}
	}
}

// Start lets the hub serve watchers. revision is the store's revision, which may be above the last revision passed to
// Hub.Publish. Start must be called only once.
func (h *Hub) Start(source Source, revision int64) {
	h.bind(source, revision)
	h.preload()
	go h.run()
}

// preload loads the store's latest events into the window, filling at most an eighth of it. Without preloading,
// all watchers that reconnect after a restart would read from the store. If preload fails, the window is
// unchanged.
func (h *Hub) preload() {
	to := h.window.start.Load()
	from := max(to-h.cfg.PreloadRevisions+1, h.source.Compacted(), 1)
	if h.cfg.PreloadRevisions < 0 || from > to {
		return
	}
	const few = 16
	budget := int(h.window.maxBytes / 8)
	var revisions []batch
	// The sizes of the events are not known in advance. Read backwards a few revisions at a time, to avoid reading far
	// more bytes than preload can keep.
	last, size := to, 0
	for step := int64(few); last >= from && size < budget; {
		first := max(last-step+1, from)
		part, partSize, err := h.readChanges(first, last, 2*budget)
		if errors.Is(err, errEventsTooLarge) {
			if step == 1 {
				break // A single revision exceeds the read's size limit.
			}
			step /= 2
			continue
		}
		if err != nil {
			return
		}
		revisions = append(part, revisions...)
		size += partSize
		last = first - 1
		if partSize < (budget-size)/4 {
			step *= 2
		}
	}
	base := last
	for ; size > budget && len(revisions) > 0; revisions = revisions[1:] {
		base = revisions[0].revision
		size -= sizeOf(revisions[0].events)
	}
	h.publishMu.Lock()
	defer h.publishMu.Unlock()
	if h.window.prepend(base, to, revisions) {
		h.resources.prepend(base, to, revisions)
	}
}

// errEventsTooLarge aborts a read from the store when the events read so far are too large to cache.
var errEventsTooLarge = errors.New("watchcache: the stored events are too large to cache")

// readChanges returns the events of the revisions [from, to] from the store, and their total size. It fails with
// errEventsTooLarge if the size exceeds maxBytes.
func (h *Hub) readChanges(from, to int64, maxBytes int) (revisions []batch, size int, err error) {
	err = h.source.Changes(context.Background(), []byte{0}, []byte{0}, from, to, func(ev *mvccpb.Event) error {
		rev := ev.Kv.ModRevision
		if n := len(revisions); n == 0 || revisions[n-1].revision != rev {
			revisions = append(revisions, batch{revision: rev})
		}
		b := &revisions[len(revisions)-1]
		e := newEvent(ev)
		b.events = append(b.events, e)
		if size += e.bytes; size > maxBytes {
			return errEventsTooLarge
		}
		return nil
	})
	return revisions, size, err
}

func sizeOf(events []*Event) int {
	size := 0
	for i := range events {
		size += events[i].bytes
	}
	return size
}

func (h *Hub) resetLocked(revision int64) {
	h.resources.reset(revision)
	h.window.reset(revision)
}

func (h *Hub) bind(source Source, revision int64) {
	if h.source != nil {
		panic("watchcache: started twice")
	}
	h.source = source
	h.recent.update(source.Bytes())
	h.publishMu.Lock()
	if h.window.last == nil || h.window.published.Load() < revision {
		h.resetLocked(revision)
	}
	h.publishMu.Unlock()
	h.mu.Lock()
	h.skipToTailLocked()
	h.mu.Unlock()
}

// Close ends the hub and its streams. Publish may still be called.
func (h *Hub) Close() {
	h.close.Do(func() { close(h.stop) })
	h.resources.close()
	if h.source != nil {
		<-h.done
	}
	h.bulksMu.Lock()
	defer h.bulksMu.Unlock()
	for _, b := range h.pendingBulks {
		b.releaseView()
	}
	h.pendingBulks = nil
}

// Done returns a channel that is closed when Close is called.
func (h *Hub) Done() <-chan struct{} { return h.stop }

func (h *Hub) run() {
	defer close(h.done)
	for {
		select {
		case <-h.stop:
			return
		default:
		}
		if h.pass() {
			continue
		}
		h.asleep.Store(true)
		if h.behindWindow() && h.asleep.CompareAndSwap(true, false) {
			continue
		}
		select {
		case <-h.wake:
		case <-h.stop:
			return
		}
	}
}

func (h *Hub) behindWindow() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.pos.more() || h.pos.seg.evicted.Load()
}

// skipToTailLocked makes the hub skip all events in the window that it has not distributed yet.
//
// REQUIRES: there are no live watchers (h.index is empty).
func (h *Hub) skipToTailLocked() {
	at, appended := h.window.tail()
	if appended != h.appended {
		h.previous.clear()
	}
	h.pos, h.appended = at, appended
	if !h.wakePending {
		h.fanned.Store(h.appended)
	}
}

// pass appends the next events to the log of each watched key range (see [span]), and wakes the watchers of those
// ranges. It reports whether more events are waiting. It runs on the hub's goroutine.
func (h *Hub) pass() (more bool) {
	h.recent.update(h.source.Bytes())
	more = h.advance()
	h.wakeStreams()
	h.resolveBulks()
	return more
}

// advance distributes up to about eventsPerPass new events to the spans, and reports whether more are waiting. In
// either case, the caller must call wakeStreams afterwards.
func (h *Hub) advance() (more bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.index.empty():
		h.dropOldLocked(len(h.logs) - h.logsAt)
		h.skipToTailLocked()
	case h.pos.seg.evicted.Load():
		h.overrunLocked()
	default:
		h.appendLocked()
	}
	h.wakePending = true
	return h.pos.more()
}

// wakeStreams wakes the watchers for which [Hub.advance] has found new events. It then raises Hub.fanned, which lets
// streams report these revisions as progress.
func (h *Hub) wakeStreams() {
	h.announce()
	for i, c := range h.wakeUps {
		notify(c.idle, c.minRevision)
		clear(c.idle)
		c.sp.spare = c.idle[:0]
		h.wakeUps[i] = wakeUp{}
	}
	h.wakeUps = h.wakeUps[:0]

	h.mu.Lock()
	h.wakePending = false
	// h.appended may have risen since the call of [Hub.advance], if [Hub.join] skipped events while nothing was
	// watched. No watcher needs a wake-up for those events, so h.fanned can include them.
	fanned := h.appended
	h.fanned.Store(fanned)
	h.mu.Unlock()
	if h.waitingCount.Load() > 0 {
		h.wakeWaiting(fanned)
	}
}

// minFanOut is the number of watchers that the hub must wake at once before it calls the OnFanOut callbacks. These
// callbacks let streams combine their responses into fewer socket writes. With only a few watchers, combining does not
// pay off.
const minFanOut = 8

// announce calls the [Stream.OnFanOut] callbacks for the watchers that the hub is about to wake (h.wakeUps). It does
// nothing if there are fewer than minFanOut such watchers.
func (h *Hub) announce() {
	n := 0
	for _, c := range h.wakeUps {
		n += len(c.idle)
	}
	if n < minFanOut {
		return
	}
	for _, c := range h.wakeUps {
		for _, w := range c.idle {
			if w.stream.announce != nil {
				w.stream.announce()
			}
		}
	}
}

// appendLocked reads new events from the window, and appends each to the log of every [span] (watched key or range)
// that contains its key. It stops after about eventsPerPass events.
func (h *Hub) appendLocked() {
	remember := h.previousWanted > 0
	for n := 0; n < eventsPerPass; {
		at := h.pos
		b := at.next()
		if b != nil && at.seg.bulk != nil {
			if len(h.touched) > 0 {
				// A bulk delete can end live delivery to a span, so the events collected so far must first reach the
				// spans' logs. They are appended only after this loop, so leave the bulk delete to the next call.
				break
			}
			h.detachWatchersLocked(at.seg.bulk)
		}
		h.pos = at
		if b == nil {
			break
		}
		n += len(b.events)
		for _, e := range b.events {
			if remember {
				if previous := h.previous.record(e); previous != nil {
					h.attachments.setPrevious(e, previous)
				}
			}
			h.found = h.index.stab(e.plain.Kv.Key, h.found[:0])
			for _, sp := range h.found {
				if len(sp.fresh) == 0 {
					h.touched = append(h.touched, sp)
				}
				sp.fresh = append(sp.fresh, e)
			}
			clear(h.found) // Clear the scratch slice, so that it does not keep unwatched spans in memory.
		}
		h.appended = b.revision
	}
	for i, sp := range h.touched {
		from := sp.fresh[0].revision
		if idle := sp.flush(); len(idle) > 0 {
			h.wakeUps = append(h.wakeUps, wakeUp{sp, idle, from})
		} else {
			sp.spare = idle
		}
		if !sp.listed {
			sp.listed = true
			h.logs = append(h.logs, sp)
		}
		h.touched[i] = nil
	}
	// Trim the event logs of more spans than this call has added to the queue h.logs, so that the trimming keeps up.
	h.dropOldLocked(len(h.touched) + 2)
	h.touched = h.touched[:0]
}

// dropOldLocked trims the event logs of up to n spans, round-robin. It drops the events that are no longer in h.window,
// the hub's buffer of recent events.
func (h *Hub) dropOldLocked(n int) {
	start := h.window.start.Load()
	for ; n > 0 && h.logsAt < len(h.logs); n-- {
		sp := h.logs[h.logsAt]
		h.logs[h.logsAt] = nil
		h.logsAt++
		if sp.listed = sp.dropUpTo(start); sp.listed {
			h.logs = append(h.logs, sp)
		}
	}
	if h.logsAt > len(h.logs)/2 {
		kept := copy(h.logs, h.logs[h.logsAt:])
		clear(h.logs[kept:])
		h.logs, h.logsAt = h.logs[:kept], 0
	}
}

// overrunLocked is called when the [window] has dropped events before the hub could read them. It stops the live
// delivery of events to all watchers, by ending every [span]. The watchers must then catch up by themselves.
func (h *Hub) overrunLocked() {
	h.overruns.Add(1)
	end := func(sp *span) {
		if idle := sp.finish(h.appended); len(idle) > 0 {
			h.wakeUps = append(h.wakeUps, wakeUp{sp, idle, h.appended + 1})
		}
	}
	for _, sp := range h.index.exact {
		end(sp)
	}
	for _, sp := range h.index.ranges {
		end(sp)
	}
	h.index.clear()
	clear(h.logs)
	h.logs, h.logsAt = h.logs[:0], 0
	// Keep skipToTailLocked from raising h.fanned. The idle watchers of the ended spans are not woken yet, so they
	// still look up to date. If h.fanned rose, their streams would report progress past the dropped events.
	h.wakePending = true
	h.skipToTailLocked()
}

// notify adds each idle watcher to its stream's inbox, and wakes the streams. The watchers' new events are at or above
// minRevision.
func notify(idle []*Watcher, minRevision int64) {
	var s *Stream
	for _, w := range idle {
		if w.stream != s {
			if s != nil {
				s.unlockAndWake()
			}
			s = w.stream
			s.mu.Lock()
		}
		w.queued, w.queuedFrom = true, minRevision
		if !s.closed {
			s.inbox = append(s.inbox, w)
		}
	}
	if s != nil {
		s.unlockAndWake()
	}
}

// wakeAtRevision wakes s once Hub.fanned reaches revision, so that s can report that revision as progress. The hub
// remembers only the lowest revision for each stream, so s must ask again if it is woken for a lower revision.
func (h *Hub) wakeAtRevision(s *Stream, revision int64) {
	h.waitMu.Lock()
	defer h.waitMu.Unlock()
	if earlier, ok := h.waiting[s]; !ok || revision < earlier {
		h.waiting[s] = revision
	}
	h.waitingCount.Store(int32(len(h.waiting)))
}

func (h *Hub) cancelWakeAtRevision(s *Stream) {
	h.waitMu.Lock()
	defer h.waitMu.Unlock()
	delete(h.waiting, s)
	h.waitingCount.Store(int32(len(h.waiting)))
}

func (h *Hub) wakeWaiting(fanned int64) {
	h.waitMu.Lock()
	defer h.waitMu.Unlock()
	for s, revision := range h.waiting {
		if revision <= fanned {
			delete(h.waiting, s)
			// NB: call Poke even if the stream is awake, because the stream may be about to sleep.
			s.Poke()
		}
	}
	h.waitingCount.Store(int32(len(h.waiting)))
}

// join subscribes w to new events on its keys. It returns false if w is still behind, that is, if the hub has already
// processed revisions that w needs.
func (h *Hub) join(w *Watcher) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.index.empty() {
		h.skipToTailLocked()
	}
	if w.next <= h.appended {
		return false
	}
	sp := h.index.get(w.key, w.end, h.cfg.MaxPendingEvents)
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.watchers++
	w.span = sp
	sp.parkLocked(w)
	w.idle = true
	return true
}

// leave removes each watcher from its [span], if it has one. It works in batches, so that it holds h.mu only briefly.
func (h *Hub) leave(watchers ...*Watcher) {
	const atOnce = 256
	for len(watchers) > 0 {
		n := min(atOnce, len(watchers))
		h.mu.Lock()
		for _, w := range watchers[:n] {
			h.leaveLocked(w)
		}
		h.mu.Unlock()
		watchers = watchers[n:]
	}
}

func (h *Hub) leaveLocked(w *Watcher) {
	sp := w.span
	if sp == nil {
		return
	}
	w.span = nil
	sp.mu.Lock()
	sp.leaveLocked(w, w.idle)
	gone := sp.watchers == 0 && !sp.ended
	sp.mu.Unlock()
	if gone {
		h.index.remove(sp)
	}
}

// countPrevious adds delta to the number of watchers that want PrevKv. The hub remembers previous values
// only while that number is positive.
func (h *Hub) countPrevious(delta int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.previousWanted += delta; h.previousWanted <= 1 {
		h.previous.clear()
	}
}
