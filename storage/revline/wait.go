package revline

import (
	"context"
	"errors"
	"slices"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// ErrEpochEnded means that this member's epoch as the sequencer ended during the wait.
var ErrEpochEnded = errors.New("revline: the sequencer's epoch ended while the request was waiting")

// Point specifies the revision of a read, and the log indexes that the groups must apply before the read is served.
type Point struct {
	// Revision is the revision to read at.
	Revision int64
	// Indexes holds a log index for each group, in the order of Config.Groups. Each group must apply its log up to that
	// index before serving the read.
	Indexes []uint64
	// Compacted is the compacted revision at the sequencer.
	Compacted int64
	// MinCoreIndex is the log index that the core group must apply before the read is served. Even a read of other
	// groups' keys waits for this index, because core holds the users and their permissions.
	MinCoreIndex uint64
}

// waiter is a callback that waits for a condition.
type waiter struct {
	// ready reports whether the wait is over. It runs with Line.mu held, and may set err.
	ready func(w *waiter) bool
	fn    func(error)
	err   error
	// ended is set once the waiter is ready or abandoned. Line.mu guards it.
	ended bool
}

// takeReadyLocked removes and returns the waiters that are ready.
func (l *Line) takeReadyLocked() (due []*waiter) {
	l.waiters = slices.DeleteFunc(l.waiters, func(w *waiter) bool {
		if !w.ended && w.ready(w) {
			w.ended = true
			due = append(due, w)
		}
		return w.ended
	})
	l.abandoned = 0
	return due
}

// abandon marks w for removal, because its caller has stopped waiting.
func (l *Line) abandon(w *waiter) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.ended {
		return
	}
	w.ended = true
	// Removal requires a scan of the whole list, so delay the scan until half of the waiters are abandoned.
	if l.abandoned++; 2*l.abandoned >= len(l.waiters) {
		l.waiters = slices.DeleteFunc(l.waiters, func(w *waiter) bool { return w.ended })
		l.abandoned = 0
	}
}

// addWaiter(isReady, fn) schedules fn to run once isReady returns true. If isReady is already true, fn runs
// immediately.
func (l *Line) addWaiter(isReady func(w *waiter) bool, fn func(error)) *waiter {
	w := &waiter{ready: isReady, fn: fn}
	l.mu.Lock()
	done := isReady(w)
	if !done {
		l.waiters = append(l.waiters, w)
	}
	l.mu.Unlock()
	if done {
		w.fn(w.err)
	}
	return w
}

// wait blocks until isReady returns true, or until ctx ends.
func (l *Line) wait(ctx context.Context, isReady func(w *waiter) bool) error {
	done := make(chan error, 1)
	w := l.addWaiter(isReady, func(err error) { done <- err })
	select {
	case err := <-done:
		return err
	default:
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		l.abandon(w)
		return ctx.Err()
	}
}

// WhenSettled calls fn once the given groups have applied all their changes up to the given revision. fn receives the
// [Point] at which to serve a read. If the given epoch ends first, fn receives ErrEpochEnded.
func (l *Line) WhenSettled(epoch uint64, groups mvcc.GroupSet, revision int64, fn func(Point, error)) {
	p := Point{Revision: revision}
	l.addWaiter(func(w *waiter) bool {
		if l.epoch != epoch {
			w.err = ErrEpochEnded
			return true
		}
		if l.hasOutstandingLocked(groups, revision) {
			return false
		}
		p.Indexes = make([]uint64, len(l.groups))
		for i := range l.groups {
			p.Indexes[i] = l.groups[i].index
		}
		return true
	}, func(err error) { fn(p, err) })
}

// IsSettled reports whether the given groups have applied all their changes up to the given revision. It returns false
// if this member is not the sequencer.
func (l *Line) IsSettled(groups mvcc.GroupSet, revision int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epoch != 0 && !l.hasOutstandingLocked(groups, revision)
}

// WaitSettled blocks until the given groups have applied all their changes up to the given revision. It returns
// ErrEpochEnded if this member is no longer the sequencer.
func (l *Line) WaitSettled(ctx context.Context, groups mvcc.GroupSet, revision int64) error {
	return l.wait(ctx, func(w *waiter) bool {
		if l.epoch == 0 {
			w.err = ErrEpochEnded
			return true
		}
		return !l.hasOutstandingLocked(groups, revision)
	})
}

// HasAppliedOwnChanges reports whether this member, as a former sequencer, can read the groups at the given revision
// without waiting. That is the case if the revision is from this member's last epoch or earlier, and the groups have
// applied all writes up to that revision. The result is always false on the current sequencer.
func (l *Line) HasAppliedOwnChanges(groups mvcc.GroupSet, revision int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	// A former sequencer knows nothing about its successor's writes, which may use any revision above l.ownRevision.
	return l.epoch == 0 && revision <= l.ownRevision && !l.hasOutstandingLocked(groups, revision)
}

// CompleteRevision is like [Line.Closed], but considers only the given groups: this member has applied all their
// changes up to the returned revision. The result is at least the closed revision, and at most the current revision.
func (l *Line) CompleteRevision(groups mvcc.GroupSet) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	rev := l.current.Load()
	for i := range l.groups {
		if groups.Has(l.groups[i].id) {
			// Each group applies its changes in revision order, so it has all of them up to its last applied revision.
			rev = min(rev, l.groups[i].revision)
		}
	}
	return max(rev, l.closed.Load())
}

func (l *Line) hasOutstandingLocked(groups mvcc.GroupSet, revision int64) bool {
	if l.multiGroups&groups != 0 && len(l.multiOutstanding) > 0 && l.multiOutstanding[0] <= revision {
		return true
	}
	for i := range l.groups {
		if o := l.groups[i].outstanding; len(o) > 0 && o[0] <= revision && groups.Has(l.groups[i].id) {
			return true
		}
	}
	return false
}

// WaitPoint blocks until the given groups have applied their logs up to p.Indexes, and the core group has applied
// its log up to p.MinCoreIndex.
func (l *Line) WaitPoint(ctx context.Context, groups mvcc.GroupSet, p Point) error {
	return l.wait(ctx, func(*waiter) bool {
		for i, index := range p.Indexes {
			if l.groups[i].index < index && groups.Has(l.groups[i].id) {
				return false
			}
		}
		return l.groups[0].index >= p.MinCoreIndex
	})
}

// WaitClosed blocks until this member has applied all changes up to the given revision, in all groups. See
// [Line.Closed].
func (l *Line) WaitClosed(ctx context.Context, revision int64) error {
	if l.closed.Load() >= revision {
		return nil
	}
	return l.wait(ctx, func(*waiter) bool { return l.closed.Load() >= revision })
}
