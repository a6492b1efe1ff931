package faults

import (
	"slices"
	"strings"
	"unique"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// storeView is the store at a revision.
type storeView interface {
	// scan returns the items of a range, sorted by key.
	scan(key, end string) []itemHandle
	// attached returns the keys that are attached to a lease.
	attached(lease int64) []itemHandle
}

// execution holds the effects of a request, and its response.
type execution struct {
	succeeded bool
	parts     []stepResult
	events    []event // in the order of steps
}

// execute runs a request on a view of the store. Any changes get the revision rev. This function is the complete
// specification of the store.
func execute(s storeView, q *request, rev int64) execution {
	if q.revoke != 0 {
		return execution{succeeded: true, events: removals(s.attached(q.revoke), rev)}
	}
	x := execution{succeeded: guardsHold(s, q)}
	o := overlay{storeView: s}
	for _, st := range q.branch(x.succeeded) {
		x.parts = append(x.parts, o.step(st, rev))
	}
	x.events = o.events
	return x
}

// guardsHold reports whether a request's guards are satisfied.
func guardsHold(s storeView, q *request) bool {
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

func removals(items []itemHandle, rev int64) []event {
	var events []event
	for _, i := range items {
		events = append(events, removal(i.Value().Key, rev))
	}
	return events
}

func removal(key string, rev int64) event {
	return event{Item: item{Key: key, Mod: rev}, Removed: true}
}

// overlay is a storeView plus the changes that the earlier steps of the same request have made.
type overlay struct {
	storeView
	events []event
}

func (o *overlay) step(s step, rev int64) stepResult {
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
			return stepResult{}
		}
		return stepResult{items: before}
	case remove:
		gone := o.scan(s.key, s.end)
		o.events = append(o.events, removals(gone, rev)...)
		r := stepResult{count: int64(len(gone))}
		if s.prev {
			r.items = gone
		}
		return r
	default:
		return getResponse(o.scan(s.key, s.end), s.limit)
	}
}

// getResponse builds the response to a get from the matching items. It cuts off the list at limit.
func getResponse(items []itemHandle, limit int64) stepResult {
	r := stepResult{items: items, count: int64(len(items))}
	if limit > 0 && r.count > limit {
		r.items, r.more = items[:limit], true
	}
	return r
}

func (o *overlay) scan(key, end string) []itemHandle {
	items := o.storeView.scan(key, end)
	for _, e := range o.events {
		if keystate.Covers(key, end, e.Key) {
			items = withEvent(items, e)
		}
	}
	return items
}

// withEvent applies an event to a sorted list, and returns the result. It does not modify the original list.
func withEvent(items []itemHandle, e event) []itemHandle {
	i, known := slices.BinarySearchFunc(items, e.Key, func(h itemHandle, key string) int {
		return strings.Compare(h.Value().Key, key)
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
type model = keystate.Model[itemHandle]

func newModel() *model { return keystate.NewModel(unique.Make[item]) }

// firstRevision is the revision of a new store's first change.
const firstRevision = 2

// modelView is a view of the model at revision rev.
type modelView struct {
	*model
	rev int64
}

func (v modelView) scan(key, end string) []itemHandle { return v.Scan(key, end, v.rev) }

func (v modelView) attached(lease int64) []itemHandle {
	return slices.DeleteFunc(v.scan(everything, everything), func(h itemHandle) bool { return h.Value().Lease != lease })
}
