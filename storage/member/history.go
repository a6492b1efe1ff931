package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// HistoryConfig says which versions are kept when a compaction frees them.
type HistoryConfig struct {
	// Limits are for all resources, Resources for those that have others, by their paths
	// below Prefix (route.PathOf).
	history.Limits
	Resources map[string]history.Limits
	// Prefix is kube-apiserver's --etcd-prefix.
	Prefix route.Prefix
}

// keyHistory joins the history store with the state, which has the newer versions.
type keyHistory struct {
	*env
	backend *backend
	reads   *readPath

	// store is nil if the member keeps no history.
	store *history.Store
}

// open opens the archive of versions, or removes it if there is to be none. That it
// can't be opened keeps nobody from starting.
func (kh *keyHistory) open() error {
	dir := kh.backend.dir.HistoryDir()
	if kh.cfg.History == nil {
		if err := kh.backend.dir.removed(historyName, kh.cfg.FS.RemoveAll(dir)); err != nil {
			return fmt.Errorf("member: remove the history: %w", err)
		}
		return nil
	}
	c := kh.cfg.History
	a, err := history.Open(history.Config{
		Dir: dir, FS: kh.cfg.FS, Prefix: c.Prefix, Limits: c.Limits, Resources: c.Resources,
		Clock: kh.cfg.Clock, Logger: kh.cfg.Logger, Closed: func() int64 { return kh.backend.line.Closed() },
	})
	if err != nil {
		kh.cfg.Logger.Error("the history can't be opened: what compactions free is not kept; everything else goes on", "dir", dir, "error", err)
		return nil
	}
	kh.store = a
	for _, r := range kh.backend.replicas {
		a.Keep(r.id, r.store)
	}
	return nil
}

// longestRetention is for how long times of revisions are of use.
func (kh *keyHistory) longestRetention() time.Duration {
	longest := 24 * time.Hour
	if c := kh.cfg.History; c != nil {
		longest = max(longest, c.Retention)
		for _, l := range c.Resources {
			longest = max(longest, l.Retention)
		}
	}
	return longest
}

// makeRoom has the history forget its oldest versions if it has become too large.
func (kh *keyHistory) makeRoom(ctx context.Context) {
	if kh.store != nil {
		kh.store.MakeRoom(ctx)
	}
}

// usable returns the archive, nil if there is none, or none that can be read.
func (kh *keyHistory) usable() *history.Store {
	if kh.store == nil || kh.store.Err() != nil {
		return nil
	}
	return kh.store
}

// revisionAt returns the revision of a moment; unset is that of the zero one.
func (kh *keyHistory) revisionAt(at Moment, unset, head int64) (int64, error) {
	switch {
	case at.Revision > head:
		return 0, mvcc.ErrFutureRevision
	case at.Revision > 0:
		return at.Revision, nil
	case at.Time.IsZero():
		return unset, nil
	}
	rev, known := head, false
	for _, r := range kh.backend.replicas {
		// There is one line: what is older than a change of any group is older than at.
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
		return 0, ErrNoTimes
	}
	return rev, nil
}

// MadeAt returns about when a revision was made, the zero time if nobody knows.
func (m *Member) MadeAt(ctx context.Context, rev int64) (t time.Time, err error) {
	err = m.reading(ctx, func(context.Context) (err error) {
		t, err = m.history.timeOf(rev)
		return err
	})
	return t, err
}

// timeOf returns about when a revision was made, the zero time if nobody knows.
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

// extent says what there is of the history. Another one may lack what there was.
type extent struct {
	// unbroken is the revision from which on the member has, or had, all changes in one piece, and
	// since about when it was made, the zero time if that is not noted.
	unbroken int64
	since    time.Time
	// forgotten counts the slots that are.
	forgotten int64
}

func (kh *keyHistory) extent() (e extent) {
	a := kh.usable()
	if a != nil {
		e.forgotten = a.Slots.Load()
	}
	for _, r := range kh.backend.replicas {
		from, at := r.store.Scrubbed(), time.Time{}
		if a != nil {
			if all := a.Covered(r.id); len(all) > 0 && all[len(all)-1].To >= from {
				from, at = all[len(all)-1].From, all[len(all)-1].Since
			}
		}
		if from > e.unbroken {
			e.unbroken, e.since = from, at
		}
	}
	return e
}

// checkNotForgotten returns ErrForgotten if not all is there any more of a history from a moment on, which was
// whole when have was its extent.
func (kh *keyHistory) checkNotForgotten(have extent, span mvcc.Span, h *VersionsHead) error {
	if h.From == 0 || kh.extent() == have {
		return nil
	}
	now := VersionsHead{Revision: h.Revision}
	if err := kh.since(span, &now); err != nil {
		return err
	}
	if now.Since > max(h.Since, h.From) {
		return ErrForgotten
	}
	return nil
}

// since says from when on the history of span is whole.
func (kh *keyHistory) since(span mvcc.Span, h *VersionsHead) (err error) {
	a, e := kh.usable(), kh.extent()
	h.Since, h.SinceTime = e.unbroken, e.since
	if h.Since > 0 && h.SinceTime.IsZero() {
		if h.SinceTime, err = kh.timeOf(h.Since); err != nil {
			return err
		}
	}
	if a == nil {
		return nil
	}
	at, whole := a.Since(span)
	h.Partly = !whole
	if at.IsZero() {
		return nil
	}
	later := at.After(h.SinceTime)
	rev, err := kh.revisionAt(Moment{Time: at}, 0, h.Revision)
	if errors.Is(err, ErrNoTimes) && !later {
		return nil
	}
	// Many revisions have the same time, and SinceTime may be too late.
	if rev > h.Since || later {
		h.Since, h.SinceTime = max(h.Since, rev), at
	}
	return err
}

// Replaced calls fn with the bytes of keys and values that were replaced or deleted of each resource, by when: from
// begin on for history.Step. Resources have their paths below --etcd-prefix. It knows what the history
// has, and returns false if there is none.
func (m *Member) Replaced(ctx context.Context, fn func(begin time.Time, resource string, bytes int64)) (ok bool, err error) {
	err = m.reading(ctx, func(ctx context.Context) error {
		a := m.history.usable()
		if a == nil {
			return nil
		}
		ok = true
		return a.UsageOverTime(ctx, func(begin time.Time, resource string, u history.Usage) { fn(begin, resource, u.Bytes) })
	})
	return ok, err
}
