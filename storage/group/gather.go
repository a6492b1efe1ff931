package group

import (
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// A slow sync costs nearly the same whatever it carries. If the next one began at once, it would miss the requests that
// have piled up in the groups' queues, and the next requests of the clients that were just answered. So a busy log
// writer on a slow disk pauses briefly, and then makes a last call: the groups evaluate all that their budget allows.
//
// On a disk at its limit, the pause lasts until the allowance has room for one more sync.

const (
	// minSlowSync is the mean duration of a sync from which gathering pays.
	minSlowSync = 2 * time.Millisecond
	// The pause between two syncs is a pauseShare-th of their mean duration, and at most maxPause.
	pauseShare = 4
	maxPause   = 5 * time.Millisecond
	// lastCallTimeout bounds the wait for a group whose loop is busy.
	lastCallTimeout = 10 * time.Millisecond
	// maxSyncSample keeps one stall from making a quick disk seem slow for long.
	maxSyncSample = 100 * time.Millisecond
)

// syncHistory describes the latest syncs of a [LogWriter].
type syncHistory struct {
	// mean is a moving average of their durations.
	mean time.Duration
	// ended is when the last one ended.
	ended time.Time
	// wasShared is set if more than one request needed the last one. A lone client gains nothing from a pause.
	wasShared bool
}

func (h *syncHistory) add(took time.Duration, ended time.Time) {
	h.mean += (min(took, maxSyncSample) - h.mean) / 8
	h.ended = ended
}

// shouldGatherLocked reports whether the next write should wait for further entries. REQUIRES: w.writeMu is held.
func (w *LogWriter) shouldGatherLocked() bool {
	h := &w.syncs
	return (h.wasShared && h.mean >= minSlowSync && w.clock.Since(h.ended) < h.mean) || w.disk.SyncDelay() > 0
}

// gatherLocked lets the groups add their waiting requests to the next write. REQUIRES: w.writeMu is held.
func (w *LogWriter) gatherLocked() {
	// The timers are real, so that a write never waits for a test to move a manual clock.
	left := min(w.syncs.mean/pauseShare, maxPause) - w.clock.Since(w.syncs.ended)
	if left = max(left, w.disk.SyncDelay()); left > 0 {
		<-clock.Real{}.After(left)
	}
	w.mu.Lock()
	groups := w.groups
	w.mu.Unlock()
	done := make(chan struct{}, len(groups))
	numCalled := 0
	for _, g := range groups {
		if g.Queued() > 0 {
			numCalled++
			g.post(func() { g.lastCall = done })
		}
	}
	timer := clock.Real{}.NewTimer(lastCallTimeout)
	defer timer.Stop()
	for range numCalled {
		select {
		case <-done:
		case <-timer.C():
			return
		}
	}
}

// endLastCall tells the log writer that this group has submitted its entries, if the writer has asked for them.
func (g *Group) endLastCall() {
	if g.lastCall != nil {
		g.lastCall <- struct{}{}
		g.lastCall = nil
	}
}

// numRequestsOf estimates how many requests wait for the given number of entries to be logged.
func (g *Group) numRequestsOf(numEntries int) int {
	if numEntries == 0 || !g.seq.begun {
		return numEntries
	}
	return g.lastBatchLen + len(g.queue)
}
