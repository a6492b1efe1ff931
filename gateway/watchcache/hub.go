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
	// Revision returns the highest revision that may be shown to clients. Closed returns the highest
	// revision up to which every change can be read. Compacted returns the compacted revision, or 0.
	Revision() int64
	Closed() int64
	Compacted() int64
	// Bytes returns the total size of all versions of all keys.
	Bytes() int64
	// Changes calls fn for every change of [key, end) in the revisions [from, to], in order and
	// without PrevKv. It stops at fn's first error and returns it. It reads one consistent view,
	// and fails if from is below the compacted revision. fn may keep the events.
	Changes(ctx context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error) error
	// Previous returns a key as it was just before revision rev, or nil if it did not exist. It may
	// fail if rev-1 is compacted.
	Previous(key []byte, rev int64) (*mvccpb.KeyValue, error)
	// ChangesAt pins a view of one revision's changes, or fails if the revision is compacted. Calling each() iterates
	// over the changes, as Changes does. Calling done() releases the view.
	ChangesAt(revision int64) (each func(ctx context.Context, fn func(*mvccpb.Event) error) error, done func(), err error)
}

// Config configures a Hub. Zero values select the defaults.
type Config struct {
	// Registerer, if set, registers the metrics.
	Registerer prometheus.Registerer
	// WindowBytes and WindowEvents limit the window. The defaults are 64 MiB and 100,000. For a small store the
	// window is smaller; see the type recent.
	WindowBytes, WindowEvents int64
	// PreloadRevisions is the number of past revisions that Start reads into the window, up to an eighth of
	// WindowBytes. This keeps the watchers that reconnect after a restart from all reading the store. The default is
	// 10,000; a negative value disables preloading.
	PreloadRevisions int64
	// PreviousBytes limits the memory of the recent versions that are kept to serve as PrevKv for the next change of
	// their key. Most of them are in the window anyway. The default is 16 MiB. For a small store the limit is lower.
	PreviousBytes int
	// Resources, if set, groups keys into resources. Each resource has its own history, and its
	// objects are cached if it is listed repeatedly.
	Resources Resources
	// HistoryEvents limits the number of events in each resource's history. The default is 10,000; a negative
	// value disables the cache of resources. HistorySizes overrides the limit for individual resource paths. A
	// size of 0 there disables the cache for that resource.
	HistoryEvents int
	HistorySizes  map[string]int
	// MaxBytes limits all histories, objects and attached previous values together. Previous values take at
	// most a quarter. The default is 256 MiB. For a small store, fewer events and previous values are kept.
	MaxBytes int64
	// MaxPendingEvents limits the number of events in the log of a span. A revision with more events is read
	// from the window. The default is 1024.
	MaxPendingEvents int
	// MaxWatchers limits the watchers of all streams. The default is 1,000,000.
	MaxWatchers int64
	// MaxStoreReads limits the streams that read events from the store concurrently. The default is
	// 4.
	MaxStoreReads int
	// ChunkEvents and ChunkBytes limit a chunk: the events that one call of Stream.Next returns. A revision
	// is never split, even if it exceeds these limits. The defaults are 1000 and 1 MiB.
	ChunkEvents, ChunkBytes int
	// ChunkRevisions limits one catch-up step of a watcher that is behind. A step reads at most this many revisions
	// from the store, or scans roughly this many events in the window. The default is 10,000.
	ChunkRevisions int64
	// MaxRevisionBytes limits the events of one revision that are loaded from the store at once.
	// Stream.Each delivers a larger revision in parts. The default is 16 MiB.
	MaxRevisionBytes int
}

func (c Config) withDefaults() Config {
	orDefault(&c.WindowBytes, 64<<20)
	orDefault(&c.WindowEvents, 100_000)
	if c.PreloadRevisions == 0 {
		c.PreloadRevisions = 10_000
	}
	orDefault(&c.PreviousBytes, 16<<20)
	if c.HistoryEvents == 0 {
		c.HistoryEvents = 10_000
	}
	orDefault(&c.MaxBytes, 256<<20)
	orDefault(&c.MaxPendingEvents, 1024)
	orDefault(&c.MaxWatchers, 1_000_000)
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

// A Stream returns these errors.
var (
	// ErrClosed is returned by a Stream after the hub was closed.
	ErrClosed = errors.New("watchcache: closed")
	// ErrTooManyWatchers is returned by Stream.Add when Config.MaxWatchers is reached.
	ErrTooManyWatchers = errors.New("watchcache: too many watchers")
)

// passEvents limits the work of one pass of the hub. The pass ends at the first batch boundary after this many
// events.
const passEvents = 512

// Hub delivers events to watchers. Publish may be called before Start; watchers may be added only after Start.
type Hub struct {
	cfg    Config
	source Source // set by Start
	window window
	recent recent
	// resources holds the histories and objects, which outlast the window.
	resources resources

	// fanned is the revision up to which all watchers with new events have been queued on their streams
	// (invariant 4 in doc.go). It is written only while mu is held.
	fanned atomic.Int64
	// asleep is set while the hub's goroutine waits on the channel wake, which has a buffer of one.
	asleep atomic.Bool
	wake   chan struct{}
	stop   chan struct{}
	done   chan struct{} // closed when the goroutine has ended
	close  sync.Once

	// reads is a semaphore of size Config.MaxStoreReads.
	reads chan struct{}
	// attachments accounts for the previous values attached to events.
	attachments attachments
	// previousMu serializes the reads of previous values, striped by revision.
	previousMu [previousLocks]sync.Mutex

	counts

	// undecided holds the bulk deletes that Hub.decide has not handled yet. undecidedMu guards it, and no other lock
	// is taken while it is held. mustDecide is set after each addition.
	undecidedMu sync.Mutex
	undecided   []*bulk
	mustDecide  atomic.Bool

	// publishMu serializes publishers. The locks of the window and of the resources may be taken
	// while it is held.
	publishMu sync.Mutex

	// mu guards the fields below. The hub's goroutine holds it while it appends to the logs, not
	// while it wakes streams. Locks of spans and of the window may be taken while it is held.
	mu sync.Mutex
	// at is the hub's position in the window. All events before it have been appended to the spans. appended is
	// the last revision of those events.
	at       position
	appended int64
	index    index
	// passing is set from the time a pass changes the spans until it has woken all streams.
	passing bool
	// previousWanted counts the watchers that want PrevKv. The field previous is updated only while that count is
	// positive.
	previousWanted int
	previous       previousValues
	// logs[logsAt:] lists the spans whose logs may hold events. No span is listed twice. dropOldLocked visits them.
	logs   []*span
	logsAt int

	// touched, found and calls are scratch space of the hub's goroutine.
	touched, found []*span
	calls          []call

	// waitMu guards waiting, which maps a stream to the value of fanned at which it must be woken. No other
	// lock is taken while waitMu is held.
	waitMu  sync.Mutex
	waiting map[*Stream]int64
	// waitingCount is len(waiting), readable without the lock.
	waitingCount atomic.Int32
}

// call is a pending wake-up for the idle watchers of a span. The field from is the revision of their first new event.
type call struct {
	sp   *span
	idle []*Watcher
	from int64
}

// NewHub returns a hub that accepts events. It panics if its metrics are already registered.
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
	h.recent.follow(0)
	h.previous.maxBytes, h.previous.recent = int64(cfg.PreviousBytes), &h.recent
	h.window.maxBytes, h.window.maxEvents = cfg.WindowBytes, cfg.WindowEvents
	h.window.recent, h.window.fanned = &h.recent, &h.fanned
	h.resources.init(&cfg, &h.window.published)
	h.window.keep, h.window.forget = h.resources.keep, h.resources.forget
	h.attachments.maxBytes, h.attachments.total, h.attachments.recent = cfg.MaxBytes/4, &h.resources.bytes, &h.recent
	h.resources.recent = &h.recent
	if cfg.Registerer != nil {
		h.register(cfg.Registerer)
	}
	return h
}

// Publish passes events to the hub, in whole revisions and in revision order. revision is the store's revision
// after them; events may be empty. Publish never waits for watchers. The hub takes ownership of the events, so
// the caller must not modify them.
//
// REQUIRES: the changes can be read from the Source, and Publish is called after every increase of Source.Closed.
func (h *Hub) Publish(events []*mvccpb.Event, revision int64) {
	h.publishMu.Lock()
	if h.window.last == nil {
		base := revision
		if len(events) > 0 {
			base = events[0].Kv.ModRevision - 1
		}
		h.resetLocked(base)
	}
	extended := h.window.publish(events, revision, nil)
	h.publishMu.Unlock()
	// NB: Publish stores the batch and then loads h.watchers, while Stream.Add increments h.watchers and then loads
	// the published revision. So at least one of them observes the other's write. Even without watchers the hub must
	// advance whenever the window gets a new segment, because the hub's position keeps all later segments in memory.
	if extended || h.watchers.Load() > 0 {
		h.rouse()
	}
}

// Restored notifies the hub that the store has jumped to revision without publishing the events in between,
// for example after a snapshot. Watchers read those events from the store.
func (h *Hub) Restored(revision int64) {
	h.publishMu.Lock()
	h.resetLocked(max(revision, h.window.published.Load()))
	h.publishMu.Unlock()
	h.rouse()
}

func (h *Hub) rouse() {
	if h.asleep.Load() && h.asleep.CompareAndSwap(true, false) {
		h.wake <- struct{}{}
	}
}

// Start lets the hub serve watchers. revision is the store's revision, which may be above the last published
// revision. Start must be called only once.
func (h *Hub) Start(source Source, revision int64) {
	h.bind(source, revision)
	h.preload()
	go h.run()
}

// preload prepends the store's latest events to the window, up to an eighth of the window's size limit. On
// failure it leaves the window unchanged.
func (h *Hub) preload() {
	to := h.window.start.Load()
	from := max(to-h.cfg.PreloadRevisions+1, h.source.Compacted(), 1)
	if h.cfg.PreloadRevisions < 0 || from > to {
		return
	}
	const few = 16
	budget := int(h.window.maxBytes / 8)
	var revisions []batch
	// Read backwards in small steps. The sizes of the events are not known in advance, and reading events that
	// do not fit would be wasted work.
	last, size := to, 0
	for step := int64(few); last >= from && size < budget; {
		first := max(last-step+1, from)
		part, partSize, err := h.changes(first, last, 2*budget)
		if errors.Is(err, errEventsTooLarge) {
			if step == 1 {
				break // Even a single revision does not fit.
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

// errEventsTooLarge reports that events exceed their memory limit.
var errEventsTooLarge = errors.New("watchcache: the events are too large")

// changes reads the events of the revisions [from, to] from the store, and returns them with their total size. It
// returns errEventsTooLarge if that size would exceed the given limit.
func (h *Hub) changes(from, to int64, most int) (revisions []batch, size int, err error) {
	err = h.source.Changes(context.Background(), []byte{0}, []byte{0}, from, to, func(ev *mvccpb.Event) error {
		rev := ev.Kv.ModRevision
		if n := len(revisions); n == 0 || revisions[n-1].revision != rev {
			revisions = append(revisions, batch{revision: rev})
		}
		b := &revisions[len(revisions)-1]
		e := newEvent(ev)
		b.events = append(b.events, e)
		if size += e.bytes; size > most {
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
	h.recent.follow(source.Bytes())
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
	h.undecidedMu.Lock()
	defer h.undecidedMu.Unlock()
	for _, b := range h.undecided {
		b.releaseView()
	}
	h.undecided = nil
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
	return h.at.more() || h.at.seg.evicted.Load()
}

// skipToTailLocked moves the hub's position to the end of the window without reading the events in between. REQUIRES:
// the index is empty.
func (h *Hub) skipToTailLocked() {
	at, appended := h.window.tail()
	if appended != h.appended {
		h.previous.clear()
	}
	h.at, h.appended = at, appended
	if !h.passing {
		h.fanned.Store(h.appended)
	}
}

// pass appends the next events to the spans and wakes their watchers. It reports whether more
// events are waiting. It runs on the hub's goroutine.
func (h *Hub) pass() (more bool) {
	h.recent.follow(h.source.Bytes())
	more = h.advance()
	h.wakeStreams()
	h.decide()
	return more
}

// advance is the first half of a pass. It appends events to the spans, and collects the pending wake-ups in h.calls.
func (h *Hub) advance() (more bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.index.empty():
		h.dropOldLocked(len(h.logs) - h.logsAt)
		h.skipToTailLocked()
	case h.at.seg.evicted.Load():
		h.overrunLocked()
	default:
		h.appendLocked()
	}
	h.passing = true
	return h.at.more()
}

// wakeStreams is the second half of a pass. It wakes the streams, and then raises h.fanned.
func (h *Hub) wakeStreams() {
	h.announce()
	for i, c := range h.calls {
		notify(c.idle, c.from)
		clear(c.idle)
		c.sp.spare = c.idle[:0]
		h.calls[i] = call{}
	}
	h.calls = h.calls[:0]

	h.mu.Lock()
	h.passing = false
	// Another goroutine may have advanced h.appended meanwhile, but only while h.index held no spans. No watcher was
	// waiting for the skipped events, so h.fanned may pass them too.
	fanned := h.appended
	h.fanned.Store(fanned)
	h.mu.Unlock()
	if h.waitingCount.Load() > 0 {
		h.wakeWaiting(fanned)
	}
}

// minFanOut is the number of woken watchers at which it pays to batch their responses.
const minFanOut = 8

// announce calls the Stream.OnFanOut callbacks of the streams that are about to be woken, if the pass wakes at
// least minFanOut watchers.
func (h *Hub) announce() {
	n := 0
	for _, c := range h.calls {
		n += len(c.idle)
	}
	if n < minFanOut {
		return
	}
	for _, c := range h.calls {
		for _, w := range c.idle {
			if w.stream.announce != nil {
				w.stream.announce()
			}
		}
	}
}

// appendLocked appends about passEvents events from the window to the spans.
func (h *Hub) appendLocked() {
	remember := h.previousWanted > 0
	for n := 0; n < passEvents; {
		at := h.at
		b := at.next()
		if b != nil && at.seg.bulk != nil {
			if len(h.touched) > 0 {
				break // Earlier events must reach the spans' logs first.
			}
			h.endBulkLocked(at.seg.bulk)
		}
		h.at = at
		if b == nil {
			break
		}
		n += len(b.events)
		for _, e := range b.events {
			if remember {
				if previous := h.previous.note(e); previous != nil {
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
		}
		h.appended = b.revision
	}
	for i, sp := range h.touched {
		from := sp.fresh[0].revision
		if idle := sp.flush(); len(idle) > 0 {
			h.calls = append(h.calls, call{sp, idle, from})
		} else {
			sp.spare = idle
		}
		if !sp.listed {
			sp.listed = true
			h.logs = append(h.logs, sp)
		}
		h.touched[i] = nil
	}
	h.dropOldLocked(len(h.touched) + 2)
	h.touched = h.touched[:0]
}

// dropOldLocked visits up to n logs, and removes the events that the window has already dropped. In each pass of the
// hub, n is greater than the number of logs that received new events. So every log is visited soon, and no log keeps
// dropped events in memory for long.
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

// overrunLocked handles events that the window dropped before the hub read them. It ends all spans,
// and their watchers catch up by themselves.
func (h *Hub) overrunLocked() {
	h.overruns.Add(1)
	end := func(sp *span) {
		if idle := sp.finish(h.appended); len(idle) > 0 {
			h.calls = append(h.calls, call{sp, idle, h.appended + 1})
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
	h.passing = true // Keep fanned from rising until the streams are woken.
	h.skipToTailLocked()
}

// notify queues idle watchers on their streams, and wakes the streams. The argument from is a lower bound on the
// revisions of the watchers' new events.
func notify(idle []*Watcher, from int64) {
	var s *Stream
	for _, w := range idle {
		if w.stream != s {
			if s != nil {
				s.unlockAndWake()
			}
			s = w.stream
			s.mu.Lock()
		}
		w.queued, w.queuedFrom = true, from
		if !s.closed {
			s.inbox = append(s.inbox, w)
		}
	}
	if s != nil {
		s.unlockAndWake()
	}
}

// await arranges for s to be woken when h.fanned reaches revision. If s already waits for a lower revision, await has
// no effect.
func (h *Hub) await(s *Stream, revision int64) {
	h.waitMu.Lock()
	defer h.waitMu.Unlock()
	if earlier, ok := h.waiting[s]; !ok || revision < earlier {
		h.waiting[s] = revision
	}
	h.waitingCount.Store(int32(len(h.waiting)))
}

func (h *Hub) forget(s *Stream) {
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
			// NB: poke s even if it is awake, because it may be about to sleep.
			s.Poke()
		}
	}
	h.waitingCount.Store(int32(len(h.waiting)))
}

// join adds w to its span as an idle watcher. It returns false if the hub has already appended
// revisions that w needs.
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

// leave removes live watchers from their spans. It works in batches, so that it holds h.mu only briefly.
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
