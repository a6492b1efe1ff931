package mvcc

import (
	"context"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// A deleted key leaves rows behind: first its versions, and after the scrub Pebble's own tombstones. A queue or a lock
// piles them up in front of its first key. So a read that has walked many rows without finding a key notes that range as
// a "gap", and later reads jump over it. A put takes its key out of the gap before the put is written.
//
// Gaps are only a cache in memory. A missing gap costs time, but never changes an answer.

const (
	// minGapRows is the number of rows from which a gap is worth noting.
	minGapRows = 64
	// maxGapChanges limits the changes that a read examines to bring a new gap up to date.
	maxGapChanges = 8192
	// gapSettleRevisions is the age at which touching gaps are joined. The result serves only the revisions that both
	// have served, and reads often lag a little behind the store.
	gapSettleRevisions = 256
)

// gaps holds the gaps of one store.
type gaps struct {
	// hasAny is set if gaps.known may hold a gap. It spares most reads the lock.
	hasAny atomic.Bool

	mu sync.RWMutex // guards the fields below. No other lock is taken while it is held
	// known holds the gaps that reads may use. Invariant: no put after gap.since has been written to a gap.
	known gapList
	// isNoting is set while a read brings a new gap up to date. unchecked holds what puts have left of that gap.
	isNoting  bool
	unchecked gapList
	// revision is an upper bound on the revisions that have been written, or are being written.
	revision int64
	// writing holds the changes that are being written.
	writing []*mvccpb.Event
}

// reset forgets all gaps. With the revision Latest, no gap is noted until the next reset.
func (gs *gaps) reset(revision int64) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.known = nil
	gs.unchecked = nil
	gs.revision = revision
	gs.hasAny.Store(false)
}

// beginWrite must be called before changes up to the given revision are written, and after all earlier ones were.
func (gs *gaps) beginWrite(events []*mvccpb.Event, revision int64) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.known = withoutPuts(gs.known, events)
	gs.unchecked = withoutPuts(gs.unchecked, events)
	gs.revision = max(gs.revision, revision)
	gs.writing = events
}

// endWrite releases the changes, once they are written.
func (gs *gaps) endWrite() {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.writing = nil
}

func withoutPuts(l gapList, events []*mvccpb.Event) gapList {
	for i := 0; i < len(events) && len(l) > 0; i++ {
		if events[i].Type == mvccpb.Event_PUT {
			l = l.without(events[i].Kv.Key)
		}
	}
	return l
}

// first returns the bounds of the first run of touching gaps that overlaps span and holds at rev. end is empty if there
// is none.
func (gs *gaps) first(span Span, rev int64) (start, end string) {
	if !gs.hasAny.Load() {
		return "", ""
	}
	gs.mu.RLock()
	defer gs.mu.RUnlock()
	l := gs.known
	for i := l.search(span.Key); i < len(l) && (span.End == nil || l[i].start < string(span.End)); i++ {
		if l[i].since > rev {
			continue
		}
		start = l[i].start
		for l.touchesNext(i) && l[i+1].since <= rev {
			i++
		}
		return start, l[i].end
	}
	return "", ""
}

// noteGap notes that a read has walked the given number of rows in span, and has found no key. The read's view must hold all
// changes up to rev, and the read must be at rev or later.
func (s *Store) noteGap(span Span, rev int64, rows int) error {
	if span.End == nil {
		span.End = []byte("\xff\xff\xff\xff") // Any part of a gap is a gap.
	}
	if span.Empty() || max(len(span.Key), len(span.End)) > maxGapKeyBytes {
		return nil
	}
	// The changes after rev must not cost much more than the walk has.
	limit := min(rows+minGapRows, maxGapChanges)
	// From here on, puts take their keys out of the new gap. The earlier ones are in the revision index.
	newest, ok := s.gaps.beginNote(gap{start: string(span.Key), end: string(span.End), since: rev, rows: rows}, limit)
	if !ok {
		return nil
	}
	var changed map[string]struct{}
	isComplete := newest <= rev
	defer func() { s.gaps.endNote(changed, isComplete) }()
	if isComplete {
		return nil
	}
	changed = map[string]struct{}{}
	ok, err := s.ChangedSince(context.Background(), span, rev, limit, changed)
	isComplete = ok && err == nil
	return err
}

// beginNote returns gaps.revision. It refuses a gap that is more than maxAge revisions old, and a second gap at a time.
func (gs *gaps) beginNote(g gap, maxAge int) (newest int64, ok bool) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if gs.isNoting || gs.revision-g.since > int64(maxAge) {
		return 0, false
	}
	gs.isNoting = true
	gs.unchecked = withoutPuts(gapList{g}, gs.writing)
	return gs.revision, true
}

// endNote adds the new gap without the changed keys, if these are complete.
func (gs *gaps) endNote(changed map[string]struct{}, isComplete bool) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	parts := gs.unchecked
	gs.unchecked = nil
	gs.isNoting = false
	if !isComplete {
		return
	}
	for key := range changed {
		parts = parts.without([]byte(key))
	}
	for _, g := range parts {
		gs.known = gs.known.with(g, gs.revision-gapSettleRevisions)
	}
	gs.hasAny.Store(len(gs.known) > 0)
}

// rowsWalked returns the number of rows that an iterator has stepped over, including those that Pebble hides.
func rowsWalked(it *engine.Iterator) int { return it.Stats().ForwardStepCount[engine.InternalSteps] }
