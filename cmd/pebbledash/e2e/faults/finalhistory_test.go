package faults

import (
	"slices"
	"unique"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// finalHistory holds the events of every revision. They come from a watch of all keys at the end of the
// session.
type finalHistory struct {
	revs        []int64 // increasing
	eventsByRev map[int64][]eventHandle
	upTo        int64 // the last compacted revision; the events up to this revision were recorded before the compaction
}

func newFinalHistory() *finalHistory {
	return &finalHistory{eventsByRev: map[int64][]eventHandle{}, upTo: firstRevision - 1}
}

// add adds the events of the next revision.
func (h *finalHistory) add(rev int64, events []eventHandle) {
	h.revs = append(h.revs, rev)
	h.eventsByRev[rev] = events
}

// last is the newest revision.
func (h *finalHistory) last() int64 {
	if len(h.revs) == 0 {
		return firstRevision - 1
	}
	return h.revs[len(h.revs)-1]
}

// eventsIn returns the events that a watch of a key range must receive for the revisions [from, to].
func (h *finalHistory) eventsIn(key, end string, from, to int64) []eventHandle {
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

func internEvents(events []event) []eventHandle {
	all := make([]eventHandle, 0, len(events))
	for _, e := range events {
		all = append(all, unique.Make(e))
	}
	return all
}
