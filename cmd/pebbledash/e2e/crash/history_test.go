package crash_test

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// history holds each revision's events, as reported by the watchers of all keys. All reports of a revision must agree.
type history struct {
	clk clock.Clock

	mu        sync.Mutex
	revisions map[int64]observedRevision // guarded by mu
	events    int                        // number of events compared or recorded; guarded by mu
}

// observedRevision holds the events of a revision, and the time when a watcher first received them.
type observedRevision struct {
	events     []event
	receivedAt time.Time
}

func newHistory(clk clock.Clock) *history {
	return &history{clk: clk, revisions: map[int64]observedRevision{}}
}

// add records the events of a whole revision. It fails if they differ from an earlier report.
func (h *history) add(rev int64, events []event) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events += len(events)
	first, ok := h.revisions[rev]
	if !ok {
		h.revisions[rev] = observedRevision{events, h.clk.Now()}
		return nil
	}
	if !slices.Equal(first.events, events) {
		return fmt.Errorf("revision %d has the events %v, but earlier had %v", rev, events, first.events)
	}
	return nil
}

func (h *history) at(rev int64) (observedRevision, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	r, ok := h.revisions[rev]
	return r, ok
}

func (h *history) eventCount() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.events
}
