package watchcache

import (
	"bytes"
	"context"
	"maps"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Resources maps keys to resources. route.Prefix implements it. The mapping must never change.
type Resources interface {
	// ResourcePath returns the prefix that identifies the key's resource, or nil if the key belongs to no resource.
	// The prefix ends with a slash.
	ResourcePath(key []byte) []byte
	// ResourceName returns the operator-facing name of the resource at path.
	ResourceName(path string) string
}

const (
	// maxResources limits the number of cached resources. The rest are read from the store.
	maxResources = 4096
	// maxPathBytes limits the length of a cached resource's key prefix. Prefixes need a limit of their own, because
	// clients choose them and Config.MaxBytes does not count them.
	maxPathBytes = 1024
	// missesBeforeLoad is how many lists must miss the cache before a resource's objects are loaded.
	missesBeforeLoad = 2
	// missesBeforeRetry is how many lists must miss the cache before a failed load is tried again.
	missesBeforeRetry = 100
	// objectsShare keeps large resources out of the cache. A resource's objects are loaded only if their total size is
	// at most Config.MaxBytes/objectsShare. Once loaded, they may grow to twice that limit.
	objectsShare = 8
	// A cache that is full of events frees MaxBytes/trimShare more than it must, so that it rarely searches its buffers.
	trimShare = 64
	// hitsBeforeUnused defines when a resource counts as unused: after this many consecutive cache hits on other
	// resources. An unused resource's objects may be evicted to make room for another resource.
	hitsBeforeUnused = 100
)

// resource is the cache of one Kubernetes resource. It holds the recent events. If the resource is small and clients
// list it repeatedly, the cache also holds the objects.
type resource struct {
	path, name string
	buffer     eventBuffer
	objects    objects

	// hits counts the reads that were served from memory. misses counts the reads that had to use the store.
	hits, misses atomic.Int64
	// missedLists counts the lists that have missed the cache since the last load or eviction. When it reaches
	// missesBeforeLoad, the resource's objects are loaded. A failed load makes the count negative, to delay the next
	// attempt.
	missedLists atomic.Int64
	// lastRead is the logical time (resources.clock) of this resource's last cache hit. It is used for LRU eviction.
	lastRead atomic.Int64
	loading  atomic.Bool

	// serial is the resource's position in the order of creation.
	serial int64
	// sweptActivity is the value that activity() returned at the last [Hub.Sweep]. It is guarded by resources.mu.
	sweptActivity int64
}

// resources holds the caches of all resources, and limits their total memory.
type resources struct {
	mapper   Resources // nil if keys are not grouped into resources
	maxBytes int64
	recent   *recentLimit
	// defaultBufferSize is the default capacity of an event buffer. An entry in the sizes map overrides it for one
	// resource.
	defaultBufferSize int
	sizes             map[string]int
	// keepsDefaultSize is Config.KeepsBufferEvents.
	keepsDefaultSize bool

	// store serves the reads that miss the cache. Hub.CachingReader sets it.
	store evaluate.Reader
	// published points to window.published, the revision of the hub's newest batch of events.
	published *atomic.Int64
	bytes     atomic.Int64
	// eventBytes is the total size of the event buffers that obey resources.recent.
	eventBytes atomic.Int64
	clock      atomic.Int64
	evicted    atomic.Int64 // how often a resource has had all its objects evicted

	// byPath maps each resource's key prefix to its cache. The map is copy-on-write, and mu serializes its writers.
	byPath atomic.Pointer[map[string]*resource]
	mu     sync.Mutex
	// bufferStartRev is the revision at which new event buffers start.
	//
	// Invariant: every cacheable resource that changed after this revision already has a buffer. So a new, empty buffer
	// has missed no events.
	bufferStartRev int64
	// lastSerial is the serial number of the newest resource.
	lastSerial int64

	// ctx is canceled when the hub closes.
	ctx    context.Context //nolint:containedctx // It is the hub's lifetime.
	cancel context.CancelFunc
	// loads tracks the goroutines that read from the store in the background. They load a resource's objects or a bulk
	// delete's events.
	loads sync.WaitGroup
	// startMu serializes startLoad with resources.close, so that no load starts once the hub is closing.
	startMu sync.Mutex
	// loadMu allows only one resource at a time to load its objects. The memory limit does not count unfinished loads,
	// so concurrent loads could exceed it.
	loadMu sync.Mutex
}

func (rs *resources) init(cfg *Config, published *atomic.Int64) {
	rs.mapper = cfg.Resources
	rs.maxBytes = cfg.MaxBytes
	rs.defaultBufferSize = cfg.BufferEvents
	rs.sizes = cfg.BufferSizes
	rs.published = published
	rs.keepsDefaultSize = cfg.KeepsBufferEvents
	rs.ctx, rs.cancel = context.WithCancel(context.Background())
	rs.byPath.Store(&map[string]*resource{})
}

func (rs *resources) close() {
	rs.startMu.Lock()
	rs.cancel()
	rs.startMu.Unlock()
	rs.loads.Wait()
}

// get returns the resource with the given key prefix, such as "/registry/pods/", or nil if there is none.
func (rs *resources) get(path []byte) *resource { return (*rs.byPath.Load())[string(path)] }

// getOrCreate returns the resource with the given key prefix, and creates the resource if needed. It returns nil if the
// resource cannot be cached.
func (rs *resources) getOrCreate(path []byte) *resource {
	if path == nil || len(path) > maxPathBytes {
		return nil
	}
	// Use the same version of the map for the lookup and for the maxResources check. Otherwise another goroutine could
	// add this resource in between, and bring the map to its limit. We would then return nil for a cached resource, and
	// its buffer would miss the event being published.
	all := *rs.byPath.Load()
	if r := all[string(path)]; r != nil {
		return r
	}
	name := rs.mapper.ResourceName(string(path))
	size, isNamed := rs.sizes[name]
	if !isNamed {
		size = rs.defaultBufferSize
	}
	if size <= 0 || len(all) >= maxResources {
		return nil
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	all = *rs.byPath.Load()
	if r := all[string(path)]; r != nil || len(all) >= maxResources {
		return r
	}
	rs.lastSerial++
	r := &resource{path: string(path), name: name, serial: rs.lastSerial, sweptActivity: -1}
	r.buffer.maxEvents = size
	r.buffer.startRev = rs.bufferStartRev
	r.buffer.total = &rs.bytes
	r.objects.total = &rs.bytes
	if !isNamed && !rs.keepsDefaultSize {
		r.buffer.bufferTotal = &rs.eventBytes
	}
	r.objects.buffer = &r.buffer
	r.objects.maxBytes = 2 * rs.maxBytes / objectsShare
	updated := maps.Clone(all)
	updated[r.path] = r
	rs.byPath.Store(&updated)
	return r
}

// ofSpan returns the resource that contains the whole key range, or nil if there is none.
func (rs *resources) ofSpan(span mvcc.Span) *resource {
	if rs.mapper == nil || span.End == nil {
		return nil
	}
	path := rs.mapper.ResourcePath(span.Key)
	if path == nil || (!bytes.HasPrefix(span.End, path) && !isEndOf(span.End, path)) {
		return nil
	}
	return rs.getOrCreate(path)
}

// ofWatch returns the resource that contains all keys of a watch, or nil.
func (rs *resources) ofWatch(w *Watcher) *resource {
	if rs.mapper == nil {
		return nil
	}
	if len(w.end) > 0 {
		return rs.ofSpan(mvcc.SpanOf(w.key, w.end))
	}
	return rs.getOrCreate(rs.mapper.ResourcePath(w.key))
}

// isEndOf reports whether [path, end) covers exactly the keys that start with path. REQUIRES: path ends with a slash.
func isEndOf(end, path []byte) bool {
	n := len(path) - 1
	return len(end) == len(path) && end[n] == path[n]+1 && bytes.Equal(end[:n], path[:n])
}

// addEvents adds each event to its resource's [eventBuffer]. The only caller is window.publish, which adds the events
// before publishing them.
func (rs *resources) addEvents(events []*Event) {
	if rs.mapper == nil {
		return
	}
	for len(events) > 0 {
		path := rs.mapper.ResourcePath(events[0].kv.Key)
		n := 1
		for n < len(events) && path != nil && bytes.HasPrefix(events[n].kv.Key, path) {
			n++
		}
		if r := rs.getOrCreate(path); r != nil {
			r.buffer.add(events[:n])
			rs.shrinkBuffers()
			rs.enforceSizeLimit()
		}
		events = events[n:]
	}
}

// invalidate empties the cache of each resource that the bulk delete b touches, because b's events never reach these
// caches.
//
// REQUIRES: Hub.publishMu is held.
func (rs *resources) invalidate(b *bulk) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	// Event buffers that are created from now on must start after this delete, because they will lack its events.
	rs.bufferStartRev = b.revision
	for _, r := range *rs.byPath.Load() {
		if b.touches([]byte(r.path), []byte(route.PathEnd(r.path))) {
			r.buffer.reset(b.revision)
			r.objects.clear()
		}
	}
}

// shrinkBuffers halves the largest event buffers until the total is within the limit.
func (rs *resources) shrinkBuffers() {
	for {
		size := rs.eventBytes.Load()
		limit := rs.recent.limit(rs.maxBytes)
		if size <= limit {
			return
		}
		// Shrink all large buffers in one pass. This frees plenty of room, so that shrinking is rarely needed.
		all := *rs.byPath.Load()
		for _, r := range all {
			if r.buffer.bufferTotal != nil && r.buffer.bytes.Load() > limit/2/int64(len(all)) {
				r.objects.applyEvents()
				r.buffer.shrink()
			}
		}
	}
}

// enforceSizeLimit shrinks the cache to rs.maxBytes. It evicts the objects of the least recently read resources. If
// that is not enough, it drops the oldest events of the largest buffer.
func (rs *resources) enforceSizeLimit() {
	for rs.bytes.Load() > rs.maxBytes {
		if oldest := rs.leastRecentlyRead(nil); oldest != nil {
			rs.evict(oldest)
			continue
		}
		largest := rs.largestBuffer()
		if largest == nil {
			return
		}
		largest.trim(rs.bytes.Load() - rs.maxBytes + rs.maxBytes/trimShare)
	}
}

// largestBuffer returns the event buffer that takes the most memory, or nil if all are empty.
func (rs *resources) largestBuffer() (largest *eventBuffer) {
	most := int64(0)
	for _, r := range *rs.byPath.Load() {
		if size := r.buffer.bytes.Load(); size > most {
			largest = &r.buffer
			most = size
		}
	}
	return largest
}

func (rs *resources) evict(r *resource) {
	rs.evicted.Add(1)
	r.missedLists.Store(0)
	r.objects.clear()
}

// leastRecentlyRead returns the resource whose cached objects have gone unread the longest. The skip argument, if not
// nil, is excluded from the search.
func (rs *resources) leastRecentlyRead(skip *resource) (oldest *resource) {
	for _, r := range *rs.byPath.Load() {
		if r != skip && r.objects.isLoaded() && (oldest == nil || r.lastRead.Load() < oldest.lastRead.Load()) {
			oldest = r
		}
	}
	return oldest
}

// reset drops the cached events and objects of all resources. Caching starts again after the given revision.
//
// REQUIRES: Hub.publishMu is held.
func (rs *resources) reset(revision int64) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.bufferStartRev = revision
	for _, r := range *rs.byPath.Load() {
		r.buffer.reset(revision)
		r.objects.clear()
	}
}

// prepend adds past events, read from the store at startup, to the front of their resources' buffers. The events cover
// the revision range (base, to]. prepend is called only once.
//
// REQUIRES: Hub.publishMu is held.
func (rs *resources) prepend(base, to int64, revisions []batch) {
	if rs.mapper == nil {
		return
	}
	before := map[*resource][]*Event{}
	for _, b := range revisions {
		for _, e := range b.events {
			if r := rs.getOrCreate(rs.mapper.ResourcePath(e.kv.Key)); r != nil {
				before[r] = append(before[r], e)
			}
		}
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.bufferStartRev != to {
		return
	}
	rs.bufferStartRev = base
	for _, r := range *rs.byPath.Load() {
		r.buffer.prepend(base, to, before[r])
	}
	rs.shrinkBuffers()
	rs.enforceSizeLimit()
}

// hit counts a cache hit for r, and marks r as recently read.
func (rs *resources) hit(r *resource) {
	r.lastRead.Store(rs.clock.Add(1))
	r.hits.Add(1)
}

// recordListMiss counts a list that had to be read from the store. After repeated misses, it starts to load the
// resource's objects.
func (rs *resources) recordListMiss(r *resource) {
	r.misses.Add(1)
	if r.objects.isLoaded() {
		return // The list's revision is too old or too new for the cache, so loading again would not help.
	}
	if r.missedLists.Add(1) < missesBeforeLoad || !r.loading.CompareAndSwap(false, true) {
		return
	}
	rs.startLoad(func(context.Context) {
		defer r.loading.Store(false)
		if rs.load(r) {
			r.missedLists.Store(0)
		} else {
			r.missedLists.Store(missesBeforeLoad - missesBeforeRetry)
		}
	})
}

// startLoad runs the given function on a new goroutine, with a context that ends when the hub closes. startLoad returns
// false if the hub is already closed.
func (rs *resources) startLoad(load func(context.Context)) bool {
	rs.startMu.Lock()
	defer rs.startMu.Unlock()
	if rs.ctx.Err() != nil {
		return false
	}
	rs.loads.Go(func() { load(rs.ctx) })
	return true
}

// mayFit reports whether the objects in a key range might fit in the cache. It does not read their values.
func (rs *resources) mayFit(span mvcc.Span, revision int64) bool {
	cur, err := rs.store.Scan(rs.ctx, span, revision)
	if err != nil {
		return false
	}
	defer func() { _ = cur.Close() }()
	size := int64(0)
	for size <= rs.maxBytes/objectsShare && cur.Next() {
		size += int64(cur.MaxSize())
	}
	return size <= rs.maxBytes/objectsShare
}

// load reads the current objects of a resource from the store into the cache. It reports whether it succeeded.
func (rs *resources) load(r *resource) bool {
	rs.loadMu.Lock()
	defer rs.loadMu.Unlock()
	revision := rs.published.Load()
	span := mvcc.Span{Key: []byte(r.path), End: []byte(route.PathEnd(r.path))}
	if !rs.mayFit(span, revision) {
		return false
	}
	cur, err := rs.store.Scan(rs.ctx, span, revision)
	if err != nil {
		return false
	}
	defer func() { _ = cur.Close() }()
	tree := newTree()
	size := int64(0)
	for cur.Next() {
		kv, err := cur.KV(false)
		if err != nil {
			return false
		}
		tree.Load(kv)
		if size += objectBytes(kv); size > rs.maxBytes/objectsShare {
			return false
		}
		for rs.bytes.Load()+size > rs.maxBytes {
			// Evict objects that have not been read recently.
			oldest := rs.leastRecentlyRead(r)
			if oldest == nil || rs.clock.Load()-oldest.lastRead.Load() < hitsBeforeUnused {
				return false
			}
			rs.evict(oldest)
		}
	}
	return cur.Err() == nil && r.objects.fill(tree, size, revision)
}
