package mvcc

import (
	"bytes"
	"cmp"
	"slices"
	"sort"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Every kube-apiserver counts the events once a minute, and a scan of ten million keys takes seconds. So once a large
// span has been counted, the store keeps the count current as it applies changes.

const (
	// minRunningKeys is the number of keys below which a scan is cheap enough.
	minRunningKeys = 2048
	// maxRunningCounts limits the spans of one store, because each applied change is compared with all of them.
	maxRunningCounts = 16
	// maxCountSteps limits the changes that a running count remembers. Half of them must outlast a scan of the span.
	maxCountSteps = 1 << 17
)

// runningCounts holds the running counts of one store.
type runningCounts struct {
	mu sync.Mutex // guards the fields below. No other lock is taken while it is held
	// revision is the store's revision. All its changes are counted.
	revision int64
	// all is sorted by the time of the last use, the oldest first.
	all []*runningCount
}

// runningCount follows the number of keys in a span.
type runningCount struct {
	span Span
	// steps is sorted by revision, and is never empty.
	steps []countStep
	// base is the number of keys when following began. hasBase is set once a scan has revealed it.
	base    int64
	hasBase bool
}

// countStep holds the keys that a span has gained up to a revision, since following began.
type countStep struct{ revision, gained int64 }

// EnableRunningCounts lets the store keep counts current.
//
// REQUIRES: every migrated change that the store has yet to apply is marked (see [Effects.Imported]).
func (s *Store) EnableRunningCounts() { s.keepsCounts.Store(true) }

// reset forgets all counts.
func (rc *runningCounts) reset(revision int64) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.revision = revision
	rc.all = nil
}

// apply counts the changes of a batch. It must be called before they become visible.
func (rc *runningCounts) apply(out *Outcome) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.revision = out.Revision
	rc.all = slices.DeleteFunc(rc.all, func(c *runningCount) bool { return !c.apply(out) })
}

// apply returns false if it cannot tell how the batch changes the count.
func (c *runningCount) apply(out *Outcome) bool {
	first := len(c.steps)
	for _, e := range out.Events {
		switch {
		case e.Kv.Version > 1 || !c.span.Contains(e.Kv.Key):
		case e.Type == mvccpb.Event_PUT:
			c.steps = append(c.steps, countStep{e.Kv.ModRevision, 1})
		default:
			c.steps = append(c.steps, countStep{e.Kv.ModRevision, -1})
		}
	}
	for _, d := range out.Bulk {
		if c.span.Contains(d.First) && c.span.Contains(d.Last) {
			c.steps = append(c.steps, countStep{d.Rev.Main, -d.Keys})
		} else if d.Touches(c.span) {
			return false
		}
	}
	slices.SortFunc(c.steps[first:], func(a, b countStep) int { return cmp.Compare(a.revision, b.revision) })
	// Sum up the new steps, and leave one for each revision.
	added := c.steps[first:]
	c.steps = c.steps[:first]
	for _, step := range added {
		last := &c.steps[len(c.steps)-1]
		step.gained += last.gained
		if step.revision == last.revision {
			*last = step
		} else {
			c.steps = append(c.steps, step)
		}
	}
	if len(c.steps) > maxCountSteps {
		c.steps = slices.Clone(c.steps[len(c.steps)-maxCountSteps/2:])
	}
	return true
}

// gainedAt returns false if rev is older than the remembered changes.
func (c *runningCount) gainedAt(rev int64) (gained int64, ok bool) {
	i := sort.Search(len(c.steps), func(i int) bool { return c.steps[i].revision > rev })
	if i == 0 {
		return 0, false
	}
	return c.steps[i-1].gained, true
}

func (rc *runningCounts) findLocked(span Span) *runningCount {
	for i, c := range rc.all {
		if bytes.Equal(c.span.Key, span.Key) && bytes.Equal(c.span.End, span.End) {
			rc.all = append(slices.Delete(rc.all, i, i+1), c)
			return c
		}
	}
	return nil
}

// get returns the number of keys in span at rev, if it is known. REQUIRES: all changes up to rev are applied.
func (rc *runningCounts) get(span Span, rev int64) (int64, bool) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	c := rc.findLocked(span)
	if c == nil || !c.hasBase {
		return 0, false
	}
	gained, ok := c.gainedAt(rev)
	return c.base + gained, ok
}

// put receives the result of a scan. If the store has changed during a span's first scan, it takes a second one to
// learn the count. REQUIRES: all changes up to rev are applied.
func (rc *runningCounts) put(span Span, rev, n int64) {
	if n < minRunningKeys || isRestOfList(span) || len(span.Key)+len(span.End) > maxCountKeyBytes {
		return
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	c := rc.findLocked(span)
	if c == nil {
		c = &runningCount{span: Span{bytes.Clone(span.Key), bytes.Clone(span.End)}, steps: []countStep{{revision: rc.revision}}}
		rc.all = append(slices.Delete(rc.all, 0, len(rc.all)/maxRunningCounts), c)
	}
	if gained, ok := c.gainedAt(rev); ok {
		c.base = n - gained
		c.hasBase = true
	}
}

// isRestOfList reports whether a span starts directly after a key, as the later pages of a list do. Such a span is not
// asked for again.
func isRestOfList(span Span) bool { return len(span.Key) > 1 && span.Key[len(span.Key)-1] == 0 }
