package evaluate

import "github.com/pebbledash/pebbledash/storage/mvcc"

// headsBytes limits the size of each of the two generations in [heads], the cache of key metadata. It is enough for
// about 100,000 typical Kubernetes keys.
const headsBytes = 16 << 20

// headOverhead is the approximate size of a cache entry without its key, in bytes.
const headOverhead = 96

// heads caches the applied metadata of recently used keys. Most writes need only the metadata, and a lookup in the
// store would dominate their cost.
//
// The Evaluator keeps the cache up to date with the writes that it evaluates. Any write to the group that bypasses the
// Evaluator is followed by Evaluator.Reset.
type heads struct {
	// The cache has two generations, and new entries go into the young one. When it is full, it replaces the old
	// generation, and an empty map takes its place.
	young, old map[string]headOrNone
	bytes      int
}

// headOrNone is a cache entry. ok is false if the key does not exist.
type headOrNone struct {
	head mvcc.Head
	ok   bool
}

func (c *heads) reset() {
	c.young, c.old, c.bytes = map[string]headOrNone{}, nil, 0
}

func (c *heads) get(key []byte) (headOrNone, bool) {
	if h, ok := c.young[string(key)]; ok {
		return h, true
	}
	h, ok := c.old[string(key)]
	if ok {
		c.put(string(key), h)
	}
	return h, ok
}

func (c *heads) put(key string, h headOrNone) {
	before := len(c.young)
	c.young[key] = h
	if len(c.young) == before {
		return
	}
	if c.bytes += len(key) + headOverhead; c.bytes > headsBytes {
		c.old, c.young = c.young, make(map[string]headOrNone, len(c.young))
		c.bytes = 0
	}
}
