package faults

import (
	"slices"
	"unique"

	"github.com/pebbledash/pebbledash/gateway/conformance/keystate"
)

// truth is the final history: the events of every revision. They come from a watch of all keys at the end of the
// session.
type truth struct {
	revs []int64 // increasing
	at   map[int64][]told
	upTo int64 // the last compacted revision; the events up to this revision were recorded before the compaction
}

func newTruth() *truth { return &truth{at: map[int64][]told{}, upTo: firstRevision - 1} }

// add adds the events of the next revision.
func (t *truth) add(rev int64, events []told) {
	t.revs = append(t.revs, rev)
	t.at[rev] = events
}

// last is the newest revision.
func (t *truth) last() int64 {
	if len(t.revs) == 0 {
		return firstRevision - 1
	}
	return t.revs[len(t.revs)-1]
}

// eventsIn returns the events that a watch of a key range must receive for the revisions [from, to].
func (t *truth) eventsIn(key, end string, from, to int64) []told {
	var events []told
	i, _ := slices.BinarySearch(t.revs, from)
	for ; i < len(t.revs) && t.revs[i] <= to; i++ {
		for _, e := range t.at[t.revs[i]] {
			if keystate.Covers(key, end, e.Value().Key) {
				events = append(events, e)
			}
		}
	}
	return events
}

// plain converts interned events to ordinary values.
func plain(all []told) []event {
	events := make([]event, 0, len(all))
	for _, e := range all {
		events = append(events, e.Value())
	}
	return events
}

func handles(events []event) []told {
	all := make([]told, 0, len(events))
	for _, e := range events {
		all = append(all, unique.Make(e))
	}
	return all
}
