package watchsvc

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// This file sends progress notifications, both periodically and when kube-apiserver needs one
// (resource_watches.go).

// watchProgress tracks whether a watch owes its client a progress notification.
type watchProgress struct {
	// root is the resource's root key, such as /registry/pods, or "" if the watch is not in ResourceWatches.
	root string
	// wantedRev is the highest revision that the watch was asked to report.
	wantedRev atomic.Int64
	// reportedRev is the highest revision that this watch has reported to the client.
	reportedRev atomic.Int64
	// awaitedRev is the revision at which the watch will next report progress. It is copied from wantedRev and stays
	// fixed until it is reported, so that the watch does not chase a moving target. Only the stream's goroutine uses
	// it.
	awaitedRev int64
}

// raiseWantedRev raises wantedRev to revision. It returns false if that revision is already wanted or reported.
func (p *watchProgress) raiseWantedRev(revision int64) bool {
	for {
		before := p.wantedRev.Load()
		if revision <= max(before, p.reportedRev.Load()) {
			return false
		}
		if p.wantedRev.CompareAndSwap(before, revision) {
			return true
		}
	}
}

// pushProgress sends the progress notifications that ResourceWatches or a compaction has requested.
func (ws *watchStream) pushProgress(idle bool) error {
	// The loop below visits every watch, which is costly. So a busy stream usually skips the loop: with N watches, it
	// runs the loop about once in N calls of pushProgress.
	if !ws.progressWanted.Load() || (!idle && ws.passes%uint(len(ws.progressWatches)+1) != 0) {
		return nil
	}
	// NB: clear the flag first, so that a request that arrives during the loop is not lost.
	ws.progressWanted.Store(false)
	for w := range ws.progressWatches {
		// Call pushProgressOf twice, because it handles only one requested revision at a time. The first call might
		// answer an older request, and leave the newest one for the second call.
		for range 2 {
			if err := ws.pushProgressOf(w); err != nil {
				return err
			}
		}
	}
	return nil
}

// pushProgressOf sends a progress notification if w has reached the revision that it was asked to report.
func (ws *watchStream) pushProgressOf(w *watch) error {
	p := &w.progress
	reported := p.reportedRev.Load()
	if p.awaitedRev <= reported {
		if p.awaitedRev = p.wantedRev.Load(); p.awaitedRev <= reported {
			return nil
		}
	}
	revision, ok := ws.events.Reached(w.watcher, p.awaitedRev)
	if !ok {
		ws.progressWanted.Store(true)
		return nil
	}
	return ws.notify(w, revision)
}

// notify sends a progress notification to one watch.
func (ws *watchStream) notify(w *watch, revision int64) error {
	w.progress.reportedRev.Store(revision)
	return ws.send(&pb.WatchResponse{Header: ws.server.Header(revision), WatchId: w.id})
}

// startTicker starts the periodic progress notifications. As in etcd, it adds jitter so that streams do not all send at
// once.
func (ws *watchStream) startTicker() {
	if ws.ticker != nil {
		return
	}
	interval := ws.server.cfg.ProgressInterval
	interval += time.Duration(rand.Int64N(int64(interval) / 10)) //nolint:gosec // Jitter.
	ws.ticker = ws.server.Clock.NewTicker(interval)
	ws.ticks = ws.ticker.C()
}

// tick sends a progress notification to each watch that is up to date and has had no events since the last tick.
func (ws *watchStream) tick() error {
	for w := range ws.progressWatches {
		if w.quiet {
			if revision, ok := ws.events.Synced(w.watcher); ok {
				if err := ws.notify(w, revision); err != nil {
					return err
				}
			}
		}
		w.quiet = true
	}
	return nil
}
