package checker

import (
	"context"
	"errors"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// FinalHistory holds the events of every revision. They come from a watch of all keys: see [WatchLog.HistoryUpTo]
// and [FinalHistory.ReadRest].
type FinalHistory struct {
	revs        []int64 // increasing
	eventsByRev map[int64][]eventHandle
	upTo        int64 // the last compacted revision; the events up to this revision were recorded before the compaction
}

func newFinalHistory() *FinalHistory {
	return &FinalHistory{eventsByRev: map[int64][]eventHandle{}, upTo: FirstRevision - 1}
}

// add adds the events of the next revision.
func (h *FinalHistory) add(rev int64, events []eventHandle) {
	h.revs = append(h.revs, rev)
	h.eventsByRev[rev] = events
}

// Last is the newest revision.
func (h *FinalHistory) Last() int64 {
	if len(h.revs) == 0 {
		return FirstRevision - 1
	}
	return h.revs[len(h.revs)-1]
}

// ReadRest reads the revisions that h lacks with a new watch, up to revision last.
//
// REQUIRES: h already holds the revisions that have been compacted.
func (h *FinalHistory) ReadRest(ctx context.Context, watcher clientv3.Watcher, last int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for r := range watcher.Watch(ctx, everything, clientv3.WithRange(everything), clientv3.WithRev(h.upTo+1)) {
		if err := r.Err(); err != nil {
			return err
		}
		for all := r.Events; len(all) > 0; {
			rev := all[0].Kv.ModRevision
			if rev > last {
				return nil
			}
			var these []eventHandle
			for len(all) > 0 && all[0].Kv.ModRevision == rev {
				these = append(these, internEvent(all[0]))
				all = all[1:]
			}
			h.add(rev, these)
		}
		if h.Last() >= last {
			return nil
		}
	}
	return errors.Join(ctx.Err(), errors.New("the watch has ended"))
}

// CheckSame returns an error that describes the first difference of other from h, or nil.
func (h *FinalHistory) CheckSame(other *FinalHistory) error {
	for _, rev := range h.revs {
		if want, got := h.eventsByRev[rev], other.eventsByRev[rev]; !slices.Equal(want, got) {
			return fmt.Errorf("revision %d is %s", rev, keystate.Difference(want, got, formatEvent))
		}
	}
	if len(h.revs) != len(other.revs) {
		return fmt.Errorf("it has %d revisions, want %d", len(other.revs), len(h.revs))
	}
	return nil
}

// eventsIn returns the events that a watch of a key range must receive for the revisions [from, to].
func (h *FinalHistory) eventsIn(key, end string, from, to int64) []eventHandle {
	var events []eventHandle
	i, _ := slices.BinarySearch(h.revs, from)
	for ; i < len(h.revs) && h.revs[i] <= to; i++ {
		for _, e := range h.eventsByRev[h.revs[i]] {
			if keystate.Covers(key, end, e.Value().Key) {
				events = append(events, e)
			}
		}
	}
	return events
}

// eventValues converts interned events to ordinary values.
func eventValues(all []eventHandle) []event {
	events := make([]event, 0, len(all))
	for _, e := range all {
		events = append(events, e.Value())
	}
	return events
}
