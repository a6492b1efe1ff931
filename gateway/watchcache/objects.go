package watchcache

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/tidwall/btree"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// objectOverhead is how many bytes of bookkeeping each cached object needs.
	objectOverhead = 150
	// maxUndo limits how far back the cache serves reads. A read that goes back more than this many events uses the
	// store instead.
	maxUndo = 1024
	// stepsPerCheck is how many keys a scan visits before it checks its context again.
	stepsPerCheck = 1024
)

// objects caches the keys and values of one resource, for reads at current and recent revisions.
type objects struct {
	buffer *eventBuffer
	// total points to a shared counter: the size of the whole cache, including these objects.
	total *atomic.Int64
	// maxBytes limits the memory of this resource's objects.
	maxBytes int64

	// mu guards the fields below. It is safe to lock the event buffer while holding mu.
	mu sync.Mutex
	// tree holds the keys in a copy-on-write B-tree, or is nil if they are not cached.
	tree *btree.BTreeG[*mvccpb.KeyValue]
	// hasTree is set while the tree exists. It may be read without holding mu.
	hasTree atomic.Bool
	// next is the sequence number of the first buffered event that has not been applied to the tree yet.
	next int64
	// oldest is the sequence number of the oldest event that has an entry in o.replaced.
	oldest int64
	// replaced has one entry for each recent event: the key's previous version, or nil if the key was new.
	replaced []*mvccpb.KeyValue
	// bytes is the memory used by the versions in o.tree and o.replaced.
	bytes int64
	// newEvents is a reusable buffer for the events that are about to be applied to the cached objects.
	newEvents []*Event
}

func newTree() *btree.BTreeG[*mvccpb.KeyValue] {
	return btree.NewBTreeGOptions(func(a, b *mvccpb.KeyValue) bool {
		return bytes.Compare(a.Key, b.Key) < 0
	}, btree.Options{NoLocks: true})
}

func objectBytes(kv *mvccpb.KeyValue) int64 {
	if kv == nil {
		return 0
	}
	return int64(len(kv.Key) + len(kv.Value) + objectOverhead)
}

// fill puts a tree of objects into the cache. The objects were read from the store at the given revision. Keeping the
// tree current requires all later events, so fill returns false if o.buffer has already dropped some of them.
func (o *objects) fill(tree *btree.BTreeG[*mvccpb.KeyValue], size, revision int64) (ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	next, ok := o.buffer.seqAfter(revision)
	if !ok {
		return false
	}
	o.clearLocked()
	o.tree = tree
	o.next = next
	o.oldest = next
	o.growLocked(size)
	o.hasTree.Store(true)
	return true
}

// applyEvents applies the buffer's new events to the tree, so that the buffer can drop them.
func (o *objects) applyEvents() {
	if !o.isLoaded() {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.applyEventsLocked()
}

// clear drops the cached keys.
func (o *objects) clear() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.clearLocked()
}

func (o *objects) clearLocked() {
	o.growLocked(-o.bytes)
	o.tree = nil
	o.replaced = nil
	o.hasTree.Store(false)
}

func (o *objects) growLocked(delta int64) {
	o.bytes += delta
	o.total.Add(delta)
}

// isLoaded reports whether the keys are cached.
func (o *objects) isLoaded() bool { return o.hasTree.Load() }

// count returns the number and size of the cached keys, and the number of unapplied events.
func (o *objects) count() (keys, size, lag int64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.tree == nil {
		return 0, 0, 0
	}
	return int64(o.tree.Len()), o.bytes, o.buffer.nextSeq.Load() - o.next
}

// applyEventsLocked applies new events to the cached objects, and reports whether it succeeded. It empties the cache if
// events are missing, or if the objects outgrow o.maxBytes.
func (o *objects) applyEventsLocked() (ok bool) {
	if o.tree == nil {
		return false
	}
	if o.buffer.nextSeq.Load() == o.next {
		return true
	}
	newEvents, ok := o.buffer.readFromSeq(o.next, o.newEvents[:0])
	if !ok {
		o.clearLocked()
		return false
	}
	delta := int64(0)
	for _, e := range newEvents {
		var old *mvccpb.KeyValue
		if kv := e.kv; e.kind == mvccpb.Event_DELETE {
			old, _ = o.tree.Delete(kv)
		} else {
			old, _ = o.tree.Set(kv)
			delta += objectBytes(kv)
		}
		o.replaced = append(o.replaced, old)
	}
	o.next += int64(len(newEvents))
	clear(newEvents)
	o.newEvents = newEvents[:0]
	o.growLocked(delta)
	// o.replaced keeps old versions for reads at past revisions. Those reads go back at most maxUndo events, so drop
	// the excess from time to time.
	if n := len(o.replaced) - maxUndo; n > maxUndo {
		o.forgetLocked(n)
	}
	for o.bytes > o.maxBytes && len(o.replaced) > 0 {
		o.forgetLocked((len(o.replaced) + 1) / 2)
	}
	if o.bytes > o.maxBytes {
		o.clearLocked()
		return false
	}
	return true
}

// forgetLocked drops the n oldest versions from o.replaced.
func (o *objects) forgetLocked(n int) {
	for _, old := range o.replaced[:n] {
		o.growLocked(-objectBytes(old))
	}
	o.replaced = slices.Clone(o.replaced[n:])
	o.oldest += int64(n)
}

// changesAfterLocked returns the events after the given revision, in order, and the version that each event replaced.
// It returns false if the cache does not reach back that far.
//
// REQUIRES: applyEventsLocked has just succeeded.
func (o *objects) changesAfterLocked(revision int64) (changed []*Event, old []*mvccpb.KeyValue, ok bool) {
	number, ok := o.buffer.seqAfter(revision)
	if !ok || number < o.oldest || o.next-number > maxUndo {
		return nil, nil, false
	}
	if number >= o.next {
		return nil, nil, true
	}
	changed, ok = o.buffer.readFromSeq(number, nil)
	if !ok {
		return nil, nil, false
	}
	changed = changed[:o.next-number] // Omit the events that the cached objects (o.tree) do not reflect yet.
	return changed, o.replaced[number-o.oldest:], true
}

// get returns a key as of the given revision, or nil if the key did not exist then. ok is false if the cache cannot
// answer.
// REQUIRES: the revision is at most window.published.
func (o *objects) get(key []byte, revision int64) (kv *mvccpb.KeyValue, ok bool) {
	if !o.isLoaded() {
		return nil, false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.applyEventsLocked() {
		return nil, false
	}
	kv, _ = o.tree.Get(&mvccpb.KeyValue{Key: key})
	if kv != nil && kv.ModRevision <= revision {
		return kv, true
	}
	changed, old, ok := o.changesAfterLocked(revision)
	if !ok {
		return nil, false
	}
	for i, e := range changed {
		if bytes.Equal(e.kv.Key, key) {
			return old[i], true
		}
	}
	return kv, true
}

// scan returns a cursor over the keys in a range, as they were at the given revision. It returns false if the cache
// lacks the data.
//
// REQUIRES: Hub.Publish has reached that revision, and all keys in the range belong to this resource.
func (o *objects) scan(ctx context.Context, span mvcc.Span, revision int64) (cur *cursor, ok bool) {
	if !o.isLoaded() {
		return nil, false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.applyEventsLocked() {
		return nil, false
	}
	changed, old, ok := o.changesAfterLocked(revision)
	if !ok {
		return nil, false
	}
	cur = &cursor{ctx: ctx, span: span}
	seen := map[string]bool{}
	for i, e := range changed {
		// Roll back the keys that changed after the requested revision. If a key changed several times, we need its
		// value from before the first change.
		if key := e.kv.Key; span.Contains(key) && !seen[string(key)] {
			seen[string(key)] = true
			cur.undo = append(cur.undo, undoEntry{key, old[i]})
		}
	}
	slices.SortFunc(cur.undo, func(a, b undoEntry) int { return bytes.Compare(a.key, b.key) })
	cur.tree = o.tree.Copy().Iter()
	return cur, true
}
