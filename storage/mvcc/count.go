package mvcc

import "sync"

// Each page of a list reports how many keys remain. Counting them for every page would take quadratic time, so the
// count is cached between pages.

const (
	// maxCachedCounts is the maximum number of cached counts. Eviction is harmless: the keys are just counted again.
	maxCachedCounts = 1024
	// maxCountKeyBytes limits the combined length of a cached span's start and end keys.
	maxCountKeyBytes = 4096
)

type countKey struct {
	rev        int64
	start, end string
}

// Counts is a cache of the key counts of spans at fixed revisions. It evicts the oldest count first. The zero value is
// ready to use, and its methods may be called concurrently.
type Counts struct {
	mu     sync.Mutex // guards the fields below. No other lock is taken while it is held
	counts map[countKey]int64
	order  []countKey
	next   int
}

func spanCountKey(span Span, rev int64) countKey {
	k := countKey{rev: rev, start: string(span.Key), end: string(span.End)}
	if span.End == nil {
		k.end = "\x00" // As in etcd, "\x00" means that the range has no upper bound.
	}
	return k
}

// Get returns a span's cached key count at revision rev, if there is one.
func (c *Counts) Get(span Span, rev int64) (int64, bool) {
	k := spanCountKey(span, rev)
	c.mu.Lock()
	defer c.mu.Unlock()
	n, ok := c.counts[k]
	return n, ok
}

// Put stores a span's key count at revision rev. REQUIRES: all changes up to rev are applied.
func (c *Counts) Put(span Span, rev, n int64) {
	if len(span.Key)+len(span.End) > maxCountKeyBytes {
		return
	}
	k := spanCountKey(span, rev)
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.counts[k]; ok {
		return
	}
	if c.counts == nil {
		c.counts = make(map[countKey]int64)
	}
	c.counts[k] = n
	if len(c.order) < maxCachedCounts {
		c.order = append(c.order, k)
		return
	}
	delete(c.counts, c.order[c.next])
	c.order[c.next] = k
	c.next = (c.next + 1) % maxCachedCounts
}

// CachedCount returns a span's cached key count at revision rev, if there is one.
func (s *Store) CachedCount(span Span, rev int64) (int64, bool) {
	// Report a miss for a compacted revision, so that the caller scans and gets ErrCompacted.
	if s.checkCompacted(rev) != nil {
		return 0, false
	}
	if n, ok := s.running.get(span, rev); ok {
		return n, true
	}
	return s.counts.Get(span, rev)
}

// SetCachedCount caches a span's key count at revision rev. REQUIRES: rev is visible to readers.
func (s *Store) SetCachedCount(span Span, rev, n int64) {
	s.counts.Put(span, rev, n)
	if s.keepsCounts.Load() {
		s.running.put(span, rev, n)
	}
}
