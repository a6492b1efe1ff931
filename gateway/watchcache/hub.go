package watchcache

import (
	"cmp"
	"context"
	"errors"
	"slices"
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
	// consistent view and have no PrevKv. fn may keep them. If fn returns an error, Changes stops and returns that
	// error. Changes also fails if from < Compacted().
	Changes(ctx context.Context, key, end []byte, from, to int64, fn func(*mvccpb.Event) error) error
	// Previous returns a key as it was just before revision rev, or nil if it did not exist. It may
	// fail if rev-1 is compacted.
	Previous(key []byte, rev int64) (*mvccpb.KeyValue, error)
	// ChangesAt pins a view of one revision's changes, or fails if the revision is compacted. It returns two functions.
	// The first iterates over the changes, like the Changes method. The second releases the view.
	ChangesAt(revision int64) (each func(ctx context.Context, fn func(*mvccpb.Event) error) error, done func(), err error)
}

// Config configures a Hub. Zero values select the defaults.
type Config struct {
	// Registerer, if set, registers the metrics.
	Registerer prometheus.Registerer
	// WindowBytes and WindowEvents limit the window of recent events. The defaults are 64 MiB and 100,000. A small
	// store gets a smaller window; see recentLimit.
	WindowBytes, WindowEvents int64
	// PreloadRevisions limits the number of past revisions that Hub.Start reads into the window. The default is 10,000;
	// a negative value disables preloading.
	PreloadRevisions int64
	// PreviousBytes limits the size of the cache that supplies PrevKv. The default is half of MaxBytes. The limit is
	// lowered automatically for a small store (see recentLimit).
	PreviousBytes int
	// Resources, if set, maps keys to Kubernetes resources, so that the hub can cache each one's events and objects.
	Resources Resources
	// BufferEvents limits the events in each resource's [eventBuffer]. The default is 10,000. A negative value disables
	// the buffers and the caching of objects.
	BufferEvents int
	// KeepsBufferEvents exempts all buffers from [recentLimit], so that only MaxBytes can shrink them.
	KeepsBufferEvents bool
	// BufferSizes overrides BufferEvents for individual resources, identified by name. A resource with size 0 is
	// not cached at all. These buffers are always exempt from recentLimit.
	BufferSizes map[string]int
	// MaxBytes limits the combined memory of the resources' event buffers, their cached objects, and the events' PrevKv
	// values. The PrevKv values may use up to a quarter of it. The default is 256 MiB.
	MaxBytes int64
	// MaxPendingEvents limits the number of events in the log of each [span]. The default is 1024.
	MaxPendingEvents int
	// MaxWatchers limits the watchers of all streams. The default is 1,000,000.
	MaxWatchers int64
	// MaxWatchKeyBytes limits the total size of Watch.Key and Watch.End over all watchers. The default is 512 MiB.
	MaxWatchKeyBytes int64
	// MaxStoreReads limits how many streams may read events from the store at once. The default is 4.
	MaxStoreReads int
	// ChunkEvents and ChunkBytes limit the chunk that Stream.Next returns, but a revision is never split. The defaults
	// are 1000 and 1 MiB.
	ChunkEvents, ChunkBytes int
	// ChunkRevisions limits how much a lagging watcher reads in one step. The limit is in revisions for a read from the
	// store, and in events for a read from the window. The default is 10,000.
	ChunkRevisions int64
	// MaxRevisionBytes limits the memory for the events of one revision. A larger revision is read in parts with
	// Stream.ReadLarge. The default is 16 MiB.
	//
	// The hub does not count PrevKv values, so callers must check the limit again after adding PrevKv.
	MaxRevisionBytes int
}

func (c Config) withDefaults() Config {
	orDefault(&c.WindowBytes, 64<<20)
	orDefault(&c.WindowEvents, 100_000)
	c.PreloadRevisions = cmp.Or(c.PreloadRevisions, 10_000)
	c.BufferEvents = cmp.Or(c.BufferEvents, 10_000)
	orDefault(&c.MaxBytes, 256<<20)
	orDefault(&c.PreviousBytes, int(c.MaxBytes/2))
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

// Hub delivers events to watchers. Publish may be called before Start; watchers may be added only after Start.
type Hub struct {
	cfg    Config
	source Source // set by Start
	window window
	recent recentLimit
	// resources holds each resource's cached events and objects. This cache can retain events that Hub.window has
	// already dropped.
	resources resources
	// bufferReads recycles the slices (*[]*Event) that streams read an [eventBuffer] into. One for each stream would
	// outweigh the rest of the stream.
	bufferReads sync.Pool

	// fannedOutRev is the revision up to which the fan-out is complete: watchers have been notified of all events up to
	// this revision (invariant 4 in doc.go). It is written only under mu.
	fannedOutRev atomic.Int64
	// asleep is set while the hub's goroutine waits for a wake-up.
	asleep    atomic.Bool
	wake      chan struct{} // has a buffer of one
	stop      chan struct{}
	done      chan struct{} // closed when Hub.run returns
	closeOnce sync.Once

	// reads is a semaphore of size Config.MaxStoreReads.
	reads chan struct{}
	// attachments tracks the previous values (PrevKv) that are attached to events, and limits their total size.
	attachments attachments
	// prevKVMu ensures that only one watcher reads an event's PrevKv from the store, while the others wait for the
	// result. The event's key and revision select which of the mutexes to use.
	prevKVMu [numPrevKVLocks]sync.Mutex
	// previousHelpers is a semaphore of size maxPreviousHelpers.
	previousHelpers chan struct{}
	// previousReads is a semaphore of size maxPreviousReads. It is taken after prevKVMu.
	previousReads chan struct{}

	counts

	// bulksMu guards pendingBulks. It is taken before bulk.mu and the store's locks.
	bulksMu sync.Mutex
	// pendingBulks is the queue of bulk deletes for resolveBulks.
	pendingBulks []*bulk
	// hasPendingBulks lets resolveBulks check for pending bulk deletes without taking bulksMu. It is set after each
	// addition to pendingBulks.
	hasPendingBulks atomic.Bool

	// publishMu serializes publishers. The locks of the window and of the resources may be taken
	// while it is held.
	publishMu sync.Mutex

	// mu guards the fields below. It is taken before span.mu, window.mu and attachments.mu. The hub releases it before
	// waking streams.
	mu sync.Mutex
	// pos points to the next events that the hub will distribute to watchers.
	pos position
	// appendedRev is the revision up to which the hub has added events to the logs of the watched key ranges.
	appendedRev int64
	index       index
	// wakePending is set while the hub has yet to notify watchers of new events. Meanwhile, Hub.fannedOutRev must not
	// advance, because progress notifications report that revision.
	wakePending bool
	// prevKVWatchers counts the watchers that want PrevKv.
	prevKVWatchers int
	// prevKVCache is the cache that supplies PrevKv. It is updated only while at least one watcher wants PrevKv.
	prevKVCache previousValues
	// cleanupQueue[cleanupHead:] is a queue of the spans whose logs are not empty. The hub takes spans from the front
	// of the queue and drops their old events. No span appears twice.
	cleanupQueue []*span
	cleanupHead  int

	// These slices are scratch space of the hub's goroutine.
	touched, found []*span
	wakeUps        []wakeUp

	// waitMu guards the map below. No other lock is taken while it is held.
	waitMu sync.Mutex
	// waiting maps each waiting stream to a revision. The hub wakes the stream after distributing that revision's
	// events.
	waiting map[*Stream]int64
	// waitingCount is len(waiting), readable without the lock.
	waitingCount atomic.Int32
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
	h.previousHelpers = make(chan struct{}, maxPreviousHelpers)
	h.previousReads = make(chan struct{}, maxPreviousReads)
	h.recent.update(0)
	h.prevKVCache.maxBytes = int64(cfg.PreviousBytes)
	h.prevKVCache.recent = &h.recent
	h.window.maxBytes = cfg.WindowBytes
	h.window.maxEvents = cfg.WindowEvents
	h.window.recent = &h.recent
	h.window.fannedOutRev = &h.fannedOutRev
	h.window.behind = &h.behind
	h.resources.init(&cfg, &h.window.published)
	h.window.onEvents = h.resources.addEvents
	h.window.onBulk = h.resources.invalidate
	h.attachments.maxBytes = cfg.MaxBytes / 4
	h.attachments.total = &h.resources.bytes
	h.attachments.recent = &h.recent
	h.resources.recent = &h.recent
	if cfg.Registerer != nil {
		h.register(cfg.Registerer)
	}
	return h
}

// Publish tells the hub that the store has reached the given revision, and hands over any new events. It never waits
// for watchers. The events must be in order, and must not be modified afterwards. All events of a revision must be
// passed in the same call. The hub keeps their keys and values, so these should not be parts of a larger buffer.
//
// REQUIRES: the changes can already be read from the Source.
//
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
	addedSection := h.window.publish(events, revision, nil)
	h.publishMu.Unlock()
	// Wake the hub's goroutine if there are watchers. Also wake it after adding a section to the window, so that the
	// goroutine releases its reference to the old sections.
	//
	// NB: load h.watchers after publishing. That way, either we see a new watcher, or the watcher sees our revision.
	if addedSection || h.watchers.Load() > 0 {
		h.maybeWake()
	}
}

// Restored tells the hub that the store has jumped to the given revision, for example after a snapshot. Watchers read
// the skipped events from the store.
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

// Start lets the hub serve watchers. The caller passes the store's revision, which may be above the last one passed to
// Hub.Publish. Start must be called only once.
func (h *Hub) Start(source Source, revision int64) {
	h.bind(source, revision)
	h.preload()
	go h.run()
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

// Close ends the hub and its streams. It is safe to call Publish afterwards.
func (h *Hub) Close() {
	h.closeOnce.Do(func() { close(h.stop) })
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

// join subscribes w to new events on its keys. It returns false if w is still behind.
func (h *Hub) join(w *Watcher) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.index.empty() {
		h.skipToTailLocked()
	}
	if w.next <= h.appendedRev {
		return false
	}
	sp := h.index.get(w.key, w.end, h.cfg.MaxPendingEvents)
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.watchers++
	w.span = sp
	sp.parkLocked(w)
	w.idle = true
	// Publish does not wake the hub while there are no watchers. So if the only other watcher was closed just before w
	// was added, some events may still be undistributed. Wake the hub to distribute them.
	if h.pos.more() {
		h.maybeWake()
	}
	return true
}

// leave stops live delivery to the given watchers. It works in batches, to hold h.mu only briefly.
func (h *Hub) leave(watchers ...*Watcher) {
	const atOnce = 256
	for batch := range slices.Chunk(watchers, atOnce) {
		h.mu.Lock()
		for _, w := range batch {
			h.leaveLocked(w)
		}
		h.mu.Unlock()
	}
}

func (h *Hub) leaveLocked(w *Watcher) {
	sp := w.span
	if sp == nil {
		return
	}
	w.span = nil
	sp.mu.Lock()
	sp.leaveLocked(w)
	isUnused := sp.watchers == 0 && !sp.ended
	sp.mu.Unlock()
	if isUnused {
		h.index.remove(sp)
	}
}
