package faults

import (
	"slices"
	"strings"
	"unique"

	"github.com/pebbledash/pebbledash/gateway/conformance/keystate"
)

// snapshot is the store at a revision.
type snapshot interface {
	// scan returns the items of a range, sorted by key.
	scan(key, end string) []stored
	// attached returns the keys that are attached to a lease.
	attached(lease int64) []stored
}

// execution holds the effects of a request, and its response.
type execution struct {
	held   bool
	parts  []part
	events []event // in the order of steps
}

// execute runs a request on a snapshot. Any changes get the revision rev. This function is the complete
// specification of the store.
func execute(s snapshot, q *request, rev int64) execution {
	if q.revoke != 0 {
		return execution{held: true, events: removals(s.attached(q.revoke), rev)}
	}
	x := execution{held: holds(s, q)}
	o := overlay{snapshot: s}
	for _, st := range q.branch(x.held) {
		x.parts = append(x.parts, o.step(st, rev))
	}
	x.events = o.events
	return x
}

// holds reports whether a request's guards are satisfied.
func holds(s snapshot, q *request) bool {
	for _, g := range q.guards {
		var mod int64
		if found := s.scan(g.key, ""); len(found) > 0 {
			mod = found[0].Value().Mod
		}
		if mod != g.mod {
			return false
		}
	}
	return true
}

func removals(items []stored, rev int64) []event {
	var events []event
	for _, i := range items {
		events = append(events, removal(i.Value().Key, rev))
	}
	return events
}

func removal(key string, rev int64) event {
	return event{Item: item{Key: key, Mod: rev}, Removed: true}
}

// overlay is a snapshot plus the changes that the earlier steps of the same request have made.
type overlay struct {
	snapshot
	events []event
}

func (o *overlay) step(s step, rev int64) part {
	switch s.verb {
	case put:
		before := o.scan(s.key, "")
		i := item{Key: s.key, Value: s.value, Create: rev, Mod: rev, Version: 1, Lease: s.lease}
		if len(before) > 0 {
			b := before[0].Value()
			i.Create, i.Version = b.Create, b.Version+1
		}
		o.events = append(o.events, event{Item: i})
		if !s.prev {
			return part{}
		}
		return part{items: before}
	case remove:
		gone := o.scan(s.key, s.end)
		o.events = append(o.events, removals(gone, rev)...)
		p := part{count: int64(len(gone))}
		if s.prev {
			p.items = gone
		}
		return p
	default:
		return getResponse(o.scan(s.key, s.end), s.limit)
	}
}

// getResponse builds the response to a get from the matching items. It cuts off the list at limit.
func getResponse(items []stored, limit int64) part {
	p := part{items: items, count: int64(len(items))}
	if limit > 0 && p.count > limit {
		p.items, p.more = items[:limit], true
	}
	return p
}

func (o *overlay) scan(key, end string) []stored {
	items := o.snapshot.scan(key, end)
	for _, e := range o.events {
		if keystate.Covers(key, end, e.Key) {
			items = withEvent(items, e)
		}
	}
	return items
}

// withEvent applies an event to a sorted list, and returns the result. It does not modify the original list.
func withEvent(items []stored, e event) []stored {
	i, known := slices.BinarySearchFunc(items, e.Key, func(s stored, key string) int {
		return strings.Compare(s.Value().Key, key)
	})
	switch {
	case e.Removed && !known:
		return items
	case e.Removed:
		return append(items[:i:i], items[i+1:]...)
	case known:
		items = slices.Clone(items)
		items[i] = unique.Make(e.Item)
		return items
	default:
		return append(append(items[:i:i], unique.Make(e.Item)), items[i:]...)
	}
}

// model is the expected store, with all its revisions.
type model = keystate.Model[stored]

func newModel() *model { return keystate.NewModel(unique.Make[item]) }

// firstRevision is the revision of a new store's first change.
const firstRevision = 2

// past is a view of the model at revision rev.
type past struct {
	*model
	rev int64
}

func (p past) scan(key, end string) []stored { return p.Scan(key, end, p.rev) }

func (p past) attached(lease int64) []stored {
	return slices.DeleteFunc(p.scan(everything, everything), func(s stored) bool { return s.Value().Lease != lease })
}
