package retention

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// extent describes how far back the history reaches. A reader compares the extents before and after a read, to detect
// that versions were deleted meanwhile.
type extent struct {
	// sinceRev is the revision from which this member has every change, either in the MVCC store or in the history
	// store.
	sinceRev int64
	// sinceTime is the approximate time of sinceRev, or zero if unknown.
	sinceTime time.Time
	// lastGapEnd is the end of the last gap that a lack of disk space has left, or 0.
	lastGapEnd int64
	// slotTrims increases each time the history store deletes old versions.
	slotTrims int64
}

// extentOf returns how far back this member's history reaches, and the gaps that a lack of disk space has left in it. The
// argument may be nil.
func (kh *History) extentOf(a *history.Store) (e extent, gaps []Gap) {
	if a != nil {
		e.slotTrims = a.SlotTrims.Load()
	}
	for _, r := range kh.replicas.All {
		reach := reachOf(a, r.GroupID, r.Store)
		if reach.From > e.sinceRev {
			e.sinceRev = reach.From
			e.sinceTime = reach.Since
		}
		for _, g := range reach.Gaps {
			gaps = append(gaps, Gap{From: g.From, To: g.To})
			e.lastGapEnd = max(e.lastGapEnd, g.To)
		}
	}
	return e, gaps
}

// reachOf returns how far back this member has the changes of group g. historyStore may be nil.
func reachOf(historyStore *history.Store, g mvcc.GroupID, store *mvcc.Store) history.Reach {
	if historyStore == nil {
		return history.Reach{From: store.CompleteFrom()}
	}
	return historyStore.Reach(g, store.CompleteFrom())
}

// joinGaps sorts gaps, and joins those that overlap.
func joinGaps(all []Gap) (joined []Gap) {
	slices.SortStableFunc(all, func(a, b Gap) int { return cmp.Compare(a.From, b.From) })
	for _, g := range all {
		if n := len(joined); n > 0 && g.From < joined[n-1].To {
			joined[n-1].To = max(joined[n-1].To, g.To)
		} else {
			joined = append(joined, g)
		}
	}
	return joined
}

// checkNotDropped returns ErrVersionsDropped if the member has deleted some of the requested versions during a read of
// span. The oldExtent argument describes the history before the read, and h is the header that was sent to the client.
func (kh *History) checkNotDropped(oldExtent extent, span mvcc.Span, h *VersionsHead) error {
	a := kh.usableStoreFor(span)
	if h.From > 0 && len(h.NotKept) == 0 && len(kh.notKept(a, span, h.From)) > 0 {
		return ErrVersionsDropped // The store was compacted past h.From during the read.
	}
	e, _ := kh.extentOf(a)
	if h.From == 0 || e == oldExtent {
		return nil
	}
	if e.lastGapEnd > max(oldExtent.lastGapEnd, h.From) && h.To > oldExtent.lastGapEnd {
		return ErrVersionsDropped // The header lacks a gap that has opened or grown meanwhile.
	}
	now := VersionsHead{Revision: h.Revision}
	if err := kh.setSince(span, &now); err != nil {
		return err
	}
	if now.Since > max(h.Start, h.From) {
		return ErrVersionsDropped
	}
	return nil
}

// notKept lists the resources that overlap span and have their history turned off. It returns nil if the member has no
// history at all. It also returns nil if the read starts at or after the compacted revision, because such a read needs
// no history.
func (kh *History) notKept(a *history.Store, span mvcc.Span, from int64) []string {
	if a == nil || from >= kh.replicas.Space.Compacted() {
		return nil
	}
	return a.NotKept(span)
}

// setSince finds the revision from which the history of span is complete, apart from its gaps. It stores
// the result in h.Since and h.SinceTime, and the gaps in h.Gaps.
func (kh *History) setSince(span mvcc.Span, h *VersionsHead) (err error) {
	a := kh.usableStoreFor(span)
	h.PartlyDisabled = a != kh.usableStore()
	e, ownGaps := kh.extentOf(a)
	h.Since = e.sinceRev
	h.SinceTime = e.sinceTime
	base, gaps, err := kh.records.MigrationHistory()
	if err != nil {
		return err
	}
	for _, g := range gaps {
		h.Gaps = append(h.Gaps, Gap{From: g.From, To: g.To})
	}
	if len(ownGaps) > 0 {
		h.Gaps = joinGaps(append(h.Gaps, ownGaps...))
	}
	if base > h.Since {
		h.Since = base
		h.SinceTime = time.Time{}
	}
	if h.Since > 0 && h.SinceTime.IsZero() {
		if h.SinceTime, err = kh.timeOf(h.Since); err != nil {
			return err
		}
	}
	if a == nil {
		return nil
	}
	at, allEnabled := a.Since(span)
	h.PartlyDisabled = !allEnabled
	h.NotKept = kh.notKept(a, span, h.From)
	if at.IsZero() {
		return nil
	}
	isLater := at.After(h.SinceTime)
	rev, err := kh.revisionAt(Moment{Time: at}, 0, h.Revision)
	if errors.Is(err, ErrNoTimestamps) && !isLater {
		return nil
	}
	// The history has been trimmed up to rev. Advance h.Since and h.SinceTime if the trim point is newer, either by
	// revision or by time. Both comparisons are needed, because times map to revisions only approximately.
	if rev > h.Since || isLater {
		h.Since = max(h.Since, rev)
		h.SinceTime = at
	}
	return err
}

// finishGaps completes a header that setSince has filled. It moves h.Since past the last gap, so that a caller that
// ignores h.Gaps does not take a gap for complete history. The beginning of the history goes to h.Start.
func (kh *History) finishGaps(h *VersionsHead) (err error) {
	h.Start = h.Since
	h.StartTime = h.SinceTime
	all := h.Gaps
	h.Gaps = nil
	for _, g := range all {
		if g.To <= max(h.Since, g.From) {
			continue
		}
		if g.FromTime, err = kh.timeOf(g.From); err == nil && g.To <= h.Revision {
			g.ToTime, err = kh.timeOf(g.To)
		}
		if err != nil {
			return err
		}
		switch n := len(h.Gaps); {
		case g.From >= h.Since:
			h.Gaps = append(h.Gaps, g)
		case n > 0: // The previous gap was never filled.
			h.Gaps[n-1].To = g.To
			h.Gaps[n-1].ToTime = g.ToTime
		default: // No complete revision is left before the gap.
			h.Start = g.To
			h.StartTime = g.ToTime
		}
		h.Since = g.To
		h.SinceTime = g.ToTime
	}
	return nil
}
