package retention

import (
	"context"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TimesHorizon returns the cutoff for the timestamps of revisions: older timestamps are deleted. It is zero for a frozen history.
func (kh *History) TimesHorizon() time.Time {
	longest := 24 * time.Hour
	if c := kh.cfg.Retention; c != nil {
		if c.IsFrozen {
			return time.Time{}
		}
		longest = max(longest, c.Retention)
		for _, l := range c.Resources {
			longest = max(longest, l.Retention)
		}
	}
	longest += 2 * time.Hour
	if kh.store != nil {
		return kh.store.Ago(longest)
	}
	return kh.env.Clock.Now().Add(-longest)
}

// revisionAt converts a [Moment] to a revision. For the zero Moment it returns the fallback argument. The head argument
// is the current revision.
func (kh *History) revisionAt(at Moment, fallback, head int64) (int64, error) {
	switch {
	case at.Revision > head:
		return 0, mvcc.ErrFutureRevision
	case at.Revision > 0:
		return at.Revision, nil
	case at.Time.IsZero():
		return fallback, nil
	}
	rev := head
	// A store without writes needs no timestamps: the answer is head.
	known := head <= 1
	for _, r := range kh.replicas.All {
		// Find this group's first write after at.Time. The revision that we want must be older than that write.
		next, hasNext, err := r.Store.MomentAfter(at.Time)
		if err != nil {
			return 0, err
		}
		if hasNext {
			rev = min(rev, next.Revision-1)
		}
		if !known && !hasNext {
			_, known, err = r.Store.MomentOf(head)
		}
		if err != nil {
			return 0, err
		}
		known = known || hasNext
	}
	if !known {
		return 0, ErrNoTimestamps
	}
	return rev, nil
}

// noteUnknownTime handles a requested start time t that is older than the stored timestamps. To tell the client that
// versions may be missing, it raises h.Since to the oldest revision that has a timestamp.
func (kh *History) noteUnknownTime(t time.Time, h *VersionsHead) error {
	if t.IsZero() || h.From <= mvcc.FirstRevision {
		return nil
	}
	horizon := kh.TimesHorizon()
	before, err := kh.timeOf(h.From)
	for _, r := range kh.replicas.All {
		first, failed := r.Store.Moments(0, 1)
		err = errors.Join(err, failed)
		if len(first) == 0 || !first[0].Time.After(t) {
			continue
		}
		// This group's oldest timestamp is later than t. If older timestamps are missing, t may have been translated
		// into too high a revision (h.From), so report the history as incomplete.
		//
		// Timestamps may be missing in two cases:
		//   - Revision h.From has no timestamp, and the group's timestamps begin at the next revision.
		//   - The oldest timestamp has expired, so older timestamps may have been deleted.
		if m := first[0]; m.Revision > h.Since && ((before.IsZero() && m.Revision == h.From+1) || m.Time.Before(horizon)) {
			h.Since = m.Revision
			h.SinceTime = m.Time
		}
	}
	return err
}

// noteFirstChange sets h.SinceTime to the time of the store's first change, if the requested period begins before it.
func (kh *History) noteFirstChange(h *VersionsHead) (err error) {
	if h.Since == 0 && h.From == mvcc.FirstRevision && h.SinceTime.IsZero() {
		h.SinceTime, err = kh.timeOf(mvcc.FirstRevision + 1)
	}
	return err
}

// RevisionTime returns the approximate time of a revision, or the zero time if it is unknown.
func (kh *History) RevisionTime(ctx context.Context, rev int64) (t time.Time, err error) {
	absences, err := kh.cfg.Sightings.Absences(ctx)
	if _, isHidden := absences.Hiding(rev); err != nil || isHidden {
		return t, err
	}
	err = kh.env.WithDatabases(ctx, func(context.Context) (err error) {
		t, err = kh.timeOf(rev)
		return err
	})
	return t, err
}

// timeOf returns the timestamp of a revision, or the zero time. In an absence, that is when the revision was copied.
// REQUIRES: the caller keeps the databases open with [node.Env.Hold].
func (kh *History) timeOf(rev int64) (t time.Time, err error) {
	for _, r := range kh.replicas.All {
		at, ok, err := r.Store.MomentOf(rev)
		if err != nil {
			return t, err
		}
		if ok && at.Time.After(t) {
			t = at.Time
		}
	}
	return t, nil
}
