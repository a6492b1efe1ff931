package member

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/auditlog"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// HistoryConfig specifies which versions are kept after a compaction frees them.
type HistoryConfig struct {
	// Limits applies to all resources that have no limits of their own.
	history.Limits
	// Resources overrides the limits for individual resources. Its keys are paths below Prefix, such as "pods".
	Resources map[string]history.Limits
	// Prefix is kube-apiserver's --etcd-prefix.
	Prefix route.Prefix
}

// keyHistory combines the old versions in the history store with the newer ones in the groups' MVCC stores.
type keyHistory struct {
	*env
	backend *backend
	reads   *readPath
	records *records

	// store is nil if the member keeps no history.
	store *history.Store
	// auditLog is set by OpenAuditLog.
	auditLog atomic.Pointer[auditlog.Log]
}

// removeIfOff deletes the history's directories if the history is turned off.
func (kh *keyHistory) removeIfOff() error {
	if kh.cfg.History != nil {
		return nil
	}
	for _, name := range []string{historyName, historyName + history.DamagedSuffix} {
		if err := kh.backend.dir.checkRemoved(name, kh.cfg.FS.RemoveAll(kh.backend.dir.path(name))); err != nil {
			return fmt.Errorf("member: cannot remove the history directory: %w", err)
		}
	}
	return nil
}

// open opens the history, if one is configured. The member starts even if that fails.
func (kh *keyHistory) open() {
	c, dir := kh.cfg.History, kh.backend.dir.HistoryDir()
	if c == nil {
		return
	}
	a, err := history.Open(history.Config{
		Dir: dir, FS: kh.cfg.FS, Prefix: c.Prefix, Limits: c.Limits, Resources: c.Resources,
		Clock: kh.cfg.Clock, Logger: kh.cfg.Logger, Closed: func() int64 { return kh.backend.line.Closed() },
	})
	if err != nil {
		kh.cfg.Logger.Error("cannot open the history; the member runs without it, and compacted versions are not kept", "dir", dir, "error", err)
		return
	}
	kh.store = a
	for _, r := range kh.backend.replicas {
		a.Keep(r.id, r.store)
	}
}

// timesHorizon returns the cutoff for the timestamps of revisions: older timestamps are deleted.
func (kh *keyHistory) timesHorizon() time.Time {
	longest := 24 * time.Hour
	if c := kh.cfg.History; c != nil {
		longest = max(longest, c.Retention)
		for _, l := range c.Resources {
			longest = max(longest, l.Retention)
		}
	}
	return kh.cfg.Clock.Now().Add(-longest - 2*time.Hour)
}

// makeRoom drops the oldest versions from the history if it has become too large.
func (kh *keyHistory) makeRoom(ctx context.Context) {
	if kh.store != nil {
		kh.store.MakeRoom(ctx)
	}
}

// usable returns the history store, or nil if there is none or it has failed.
func (kh *keyHistory) usable() *history.Store {
	if kh.store == nil || kh.store.Err() != nil {
		return nil
	}
	return kh.store
}

// usableFor is like usable, but also returns nil if the history is off for every key in span.
func (kh *keyHistory) usableFor(span mvcc.Span) *history.Store {
	if a := kh.usable(); a != nil && a.KeepsAny(span) {
		return a
	}
	return nil
}

// revisionAt converts a [Moment] to a revision. It returns fallback for the zero Moment. head is the current revision.
func (kh *keyHistory) revisionAt(at Moment, fallback, head int64) (int64, error) {
	switch {
	case at.Revision > head:
		return 0, mvcc.ErrFutureRevision
	case at.Revision > 0:
		return at.Revision, nil
	case at.Time.IsZero():
		return fallback, nil
	}
	rev, known := head, head <= 1 // A store without writes needs no timestamps: the answer is head.
	for _, r := range kh.backend.replicas {
		// Find this group's first write after at.Time. The revision that we want must be older than that write.
		after, later, err := r.store.MomentAfter(at.Time)
		if err != nil {
			return 0, err
		}
		if later {
			rev = min(rev, after.Revision-1)
		}
		if !known && !later {
			_, known, err = r.store.MomentOf(head)
		}
		if err != nil {
			return 0, err
		}
		known = known || later
	}
	if !known {
		return 0, ErrNoTimestamps
	}
	return rev, nil
}

// noteUnknownTime handles a request for the history since time t, where t is too old to be translated into a revision.
// The answer then begins at the oldest revision whose time is known. noteUnknownTime sets h.Since to that revision, to
// tell the client that earlier versions may be missing.
func (kh *keyHistory) noteUnknownTime(t time.Time, h *VersionsHead) error {
	if t.IsZero() || h.From <= mvcc.FirstRevision {
		return nil
	}
	forgotten := kh.timesHorizon()
	before, err := kh.timeOf(h.From)
	for _, r := range kh.backend.replicas {
		first, failed := r.store.Moments(0, 1)
		if err = errors.Join(err, failed); len(first) == 0 || !first[0].Time.After(t) {
			continue
		}
		// This group's oldest timestamp is later than t. If older timestamps are missing, t may have been translated
		// into too high a revision (h.From), so report the history as incomplete.
		//
		// There are two signs of missing timestamps. Either the timestamps begin right after revision h.From, whose own
		// time is unknown. Or the oldest timestamp is past its expiry, so older ones may have been deleted.
		if m := first[0]; m.Revision > h.Since && (before.IsZero() && m.Revision == h.From+1 || m.Time.Before(forgotten)) {
			h.Since, h.SinceTime = m.Revision, m.Time
		}
	}
	return err
}

// RevisionTime returns the approximate time of a revision, or the zero time if it is unknown.
func (m *Member) RevisionTime(ctx context.Context, rev int64) (t time.Time, err error) {
	err = m.withDatabases(ctx, func(context.Context) (err error) {
		t, err = m.history.timeOf(rev)
		return err
	})
	return t, err
}

// timeOf returns the approximate time of a revision, or the zero time if it is unknown.
// REQUIRES: the caller keeps the databases open with [env.hold].
func (kh *keyHistory) timeOf(rev int64) (t time.Time, err error) {
	for _, r := range kh.backend.replicas {
		at, ok, err := r.store.MomentOf(rev)
		if err != nil {
			return t, err
		}
		if ok && at.Time.After(t) {
			t = at.Time
		}
	}
	return t, nil
}

// extent describes how far back the history reaches. A reader compares the extents before and after a read, to detect
// that versions were deleted meanwhile.
type extent struct {
	// sinceRev is the revision from which this member has every change, either in the MVCC store or in the history
	// store.
	sinceRev int64
	// sinceTime is the approximate time of sinceRev, or zero if unknown.
	sinceTime time.Time
	// droppedSlots increases each time the history store deletes old versions.
	droppedSlots int64
}

// extentOf returns how far back this member's history reaches. The argument may be nil.
func (kh *keyHistory) extentOf(a *history.Store) (e extent) {
	if a != nil {
		e.droppedSlots = a.Slots.Load()
	}
	for _, r := range kh.backend.replicas {
		if from, at, _ := completeFrom(a, r.id, r.store); from > e.sinceRev {
			e.sinceRev, e.sinceTime = from, at
		}
	}
	return e
}

// completeFrom returns the revision after which this member has every change of group g, and that revision's time, if
// known. afterGap is true if the history also has an older part, followed by a gap.
//
// historyStore may be nil.
func completeFrom(
	historyStore *history.Store, g mvcc.GroupID, store *mvcc.Store,
) (rev int64, revTime time.Time, afterGap bool) {
	rev = store.CompleteFrom()
	if historyStore == nil {
		return rev, revTime, false
	}
	all := historyStore.Covered(g)
	if n := len(all); n > 0 && all[n-1].To >= rev {
		return all[n-1].From, all[n-1].Since, n > 1
	}
	return rev, revTime, len(all) > 0
}

// checkNotDropped returns ErrVersionsDropped if requested versions were deleted while span was being read. oldExtent
// describes the history before the read, and h is the header that was sent to the client.
func (kh *keyHistory) checkNotDropped(oldExtent extent, span mvcc.Span, h *VersionsHead) error {
	a := kh.usableFor(span)
	if h.From > 0 && len(h.NotKept) == 0 && len(kh.notKept(a, span, h.From)) > 0 {
		return ErrVersionsDropped // The store was compacted past h.From during the read.
	}
	if h.From == 0 || kh.extentOf(a) == oldExtent {
		return nil
	}
	now := VersionsHead{Revision: h.Revision}
	if err := kh.setSince(span, &now); err != nil {
		return err
	}
	if now.Since > max(h.Since, h.From) {
		return ErrVersionsDropped
	}
	return nil
}

// notKept lists the resources in span whose history is turned off. It returns nil if the member has no history at all.
// It also returns nil if the given revision is not compacted, because no versions are missing then.
func (kh *keyHistory) notKept(a *history.Store, span mvcc.Span, from int64) []string {
	if a == nil || from >= kh.backend.space.Compacted() {
		return nil
	}
	return a.NotKept(span)
}

// setSince finds the revision from which the history of span is complete, and stores it in h.Since and h.SinceTime.
func (kh *keyHistory) setSince(span mvcc.Span, h *VersionsHead) (err error) {
	a := kh.usableFor(span)
	h.Partly = a != kh.usable()
	e := kh.extentOf(a)
	h.Since, h.SinceTime = e.sinceRev, e.sinceTime
	base, err := kh.records.mirrorBase()
	if err != nil {
		return err
	}
	if base > h.Since {
		h.Since, h.SinceTime = base, time.Time{}
	}
	if h.Since > 0 && h.SinceTime.IsZero() {
		if h.SinceTime, err = kh.timeOf(h.Since); err != nil {
			return err
		}
	}
	if a == nil {
		return nil
	}
	at, whole := a.Since(span)
	h.Partly, h.NotKept = !whole, kh.notKept(a, span, h.From)
	if at.IsZero() {
		return nil
	}
	later := at.After(h.SinceTime)
	rev, err := kh.revisionAt(Moment{Time: at}, 0, h.Revision)
	if errors.Is(err, ErrNoTimestamps) && !later {
		return nil
	}
	// The history has been trimmed up to rev, so advance h.Since and h.SinceTime to that point. Compare both the
	// revisions and the times, because the mapping between them is only approximate.
	if rev > h.Since || later {
		h.Since, h.SinceTime = max(h.Since, rev), at
	}
	return err
}

// EachReplacedSize reports to fn how many bytes of keys and values the history holds, by resource and by the ten-minute
// period in which they were replaced. fn should sum repeated calls for the same resource and period. ok is false if the
// member has no usable history.
func (m *Member) EachReplacedSize(ctx context.Context, fn func(begin time.Time, resource string, bytes int64)) (ok bool, err error) {
	err = m.withDatabases(ctx, func(ctx context.Context) error {
		a := m.history.usable()
		if a == nil {
			return nil
		}
		ok = true
		return a.UsageOverTime(ctx, func(begin time.Time, resource string, u history.Usage) { fn(begin, resource, u.Bytes) })
	})
	return ok, err
}
