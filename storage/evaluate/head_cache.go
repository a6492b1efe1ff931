package evaluate

import "github.com/pebbledash/pebbledash/storage/mvcc"

// headsBytes is the size limit for each of the two maps in the [heads] cache. It is enough for about 100,000 typical
// Kubernetes keys.
const headsBytes = 16 << 20

// headOverhead is the approximate size of a cache entry without its key, in bytes.
const headOverhead = 96

// heads is a cache of the stored metadata of recently used keys. Most writes need only the metadata, and a lookup in
// the store would dominate their cost.
//
// After a write that bypasses the Evaluator, Evaluator.Reset must clear the cache.
type heads struct {
	// New entries go into the young generation. When that generation is full, it replaces the old generation.
	young, old map[string]headOrNone
	bytes      int
}

// headOrNone is a cache entry. ok is false if the key does not exist.
type headOrNone struct {
	head mvcc.Head
	ok   bool
}

func (hs *heads) reset() {
	hs.young = map[string]headOrNone{}
	hs.old = nil
	hs.bytes = 0
}

func (hs *heads) get(key []byte) (headOrNone, bool) {
	if h, ok := hs.young[string(key)]; ok {
		return h, true
	}
	h, ok := hs.old[string(key)]
	if ok {
		hs.put(string(key), h)
	}
	return h, ok
}

func (hs *heads) put(key string, h headOrNone) {
	before := len(hs.young)
	hs.young[key] = h
	if len(hs.young) == before {
		return
	}
	if hs.bytes += len(key) + headOverhead; hs.bytes > headsBytes {
		hs.old, hs.young = hs.young, make(map[string]headOrNone, len(hs.young))
		hs.bytes = 0
	}
}

// UncachedKey returns the first key of a write, if evaluating the write would look up that key in the store.
func (e *Evaluator) UncachedKey(op Op) (key []byte) {
	switch op := op.(type) {
	case *Put:
		key = op.Key
	case *DeleteRange:
		key = op.Key
	case *Txn:
		if len(op.Compare) > 0 {
			key = op.Compare[0].Key
		}
	}
	if _, ok := e.w.heads.get(key); ok || e.w.unapplied(key) != nil {
		return nil
	}
	return key
}
