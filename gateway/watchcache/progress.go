package watchcache

import "cmp"

// A progress notification at revision R tells a client that all watchers of the stream have received every event up to
// R. So R must be below every undelivered event. R must also be at least the highest revision already sent, or a client
// that resumes from R would get duplicates.
//
// Under constant load there might never be such an R: watcher A has received revision 15 while B still waits for 11,
// and by the time B reaches 15, A has moved on. So the stream sets a barrier at 15, where A waits for B. No barrier is
// set during a catch-up, which may take long.

// RequestProgress asks for a progress Delivery at or above the current revision. One Delivery may answer several
// requests, but newer requests never delay the oldest pending one.
//
// As in etcd, the request is dropped if the stream has no watchers, or if a watcher starts at a future revision.
func (s *Stream) RequestProgress() {
	h := s.hub
	need := max(h.window.published.Load(), h.source.Revision())
	if s.allBegun(need) {
		s.minProgress, s.lastRequested = cmp.Or(s.minProgress, need), max(s.lastRequested, need)
		s.newRequest = true
	}
}

// allBegun reports whether the stream has watchers and all of them start at or below revision.
func (s *Stream) allBegun(revision int64) bool {
	if s.latestStart > revision {
		// Recompute the highest start revision, because the watcher that had it may have been removed.
		s.latestStart = 0
		for _, w := range s.watchers {
			s.latestStart = max(s.latestStart, w.start)
		}
	}
	return len(s.watchers) > 0 && s.latestStart <= revision
}

// Synced reports whether w is up to date, and returns the revision to report as its progress. As in
// etcd, a watcher that starts in the future is not synced.
func (s *Stream) Synced(w *Watcher) (revision int64, ok bool) {
	// Read Hub.fanned before w.queued, or an undelivered event could go unnoticed (invariant 4 in doc.go).
	fanned := s.hub.fanned.Load()
	s.mu.Lock()
	queued := w.queued
	s.mu.Unlock()
	if queued || !w.idle || w.removed || fanned < w.start {
		return 0, false
	}
	revision = max(fanned, w.next-1)
	s.maxShown = max(s.maxShown, revision)
	return revision, true
}

// Reached is like Synced, but w must also have reached minRevision. If ok is false, try again after Stream.Next, or
// when Stream.Wake fires.
//
// REQUIRES: minRevision >= w.start.
func (s *Stream) Reached(w *Watcher, minRevision int64) (revision int64, ok bool) {
	if s.hub.fanned.Load() < minRevision {
		if s.hub.wakeAtRevision(s, minRevision); s.hub.fanned.Load() < minRevision {
			return 0, false
		}
	}
	return s.Synced(w)
}

// maybeProgress answers the client's pending progress request, if the request can be answered now.
func (s *Stream) maybeProgress(d *Delivery) bool {
	if s.minProgress == 0 {
		return false
	}
	need := max(s.minProgress, s.maxShown)
	// Read the hub's revision before checking the watchers (invariant 4 in doc.go).
	fanned := s.hub.fanned.Load()
	if fanned < need {
		s.hub.wakeAtRevision(s, need)
		fanned = s.hub.fanned.Load()
	}
	s.mu.Lock()
	s.collectLocked()
	s.mu.Unlock()

	reached := fanned
	for _, busy := range [...][]*Watcher{s.work[s.workAt:], s.nextWork} {
		for _, w := range busy {
			if !w.removed {
				reached = min(reached, w.next-1)
			}
		}
	}
	if reached < need {
		if s.barrier = 0; s.behind == 0 {
			s.barrier = need
		}
		return false
	}
	s.minProgress, s.barrier = 0, 0
	if s.lastRequested > reached {
		s.minProgress = s.lastRequested
	}
	if !s.allBegun(reached) {
		// Drop this request, as etcd does. Progress below a watch's start could make the client resume from too early a
		// revision.
		return s.maybeProgress(d)
	}
	s.maxShown = reached
	*d = Delivery{Revision: reached}
	return true
}
