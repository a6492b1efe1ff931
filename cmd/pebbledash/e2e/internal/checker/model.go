package checker

import (
	"slices"
	"strings"
	"unique"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// storeView is the store at a revision.
type storeView interface {
	// scan returns the items of a range, sorted by key.
	scan(key, end string) []ItemHandle
	// attached returns the keys that are attached to a lease.
	attached(lease int64) []ItemHandle
}

// execution holds the effects of a request, and its response.
type execution struct {
	succeeded bool
	parts     []StepResult
	events    []event // in the order of steps
}

// execute runs a request on a view of the store. Any changes get the revision rev. This function is the complete
// specification of the store.
func execute(s storeView, q *Request, rev int64) execution {
	if q.Revoke != 0 {
		return execution{succeeded: true, events: removals(s.attached(q.Revoke), rev)}
	}
	x := execution{succeeded: guardsHold(s, q)}
	o := overlay{storeView: s}
	for _, st := range q.Branch(x.succeeded) {
		x.parts = append(x.parts, o.step(st, rev))
	}
	x.events = o.events
	return x
}

// guardsHold reports whether a request's guards are satisfied.
func guardsHold(s storeView, q *Request) bool {
	for _, g := range q.Guards {
		var mod int64
		if found := s.scan(g.Key, ""); len(found) > 0 {
			mod = found[0].Value().Mod
		}
		if mod != g.Mod {
			return false
		}
	}
	return true
}

func removals(items []ItemHandle, rev int64) []event {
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

func (o *overlay) step(s Step, rev int64) StepResult {
	switch s.Verb {
	case Put:
		before := o.scan(s.Key, "")
		i := item{Key: s.Key, Value: s.Value, Create: rev, Mod: rev, Version: 1, Lease: s.Lease}
		if len(before) > 0 {
			b := before[0].Value()
			i.Create = b.Create
			i.Version = b.Version + 1
		}
		o.events = append(o.events, event{Item: i})
		if !s.Prev {
			return StepResult{}
		}
		return StepResult{Items: before}
	case Delete:
		gone := o.scan(s.Key, s.End)
		o.events = append(o.events, removals(gone, rev)...)
		r := StepResult{Count: int64(len(gone))}
		if s.Prev {
			r.Items = gone
		}
		return r
	default:
		return getResponse(o.scan(s.Key, s.End), s.Limit)
	}
}

// getResponse builds the response to a get from the matching items. It cuts off the list at limit.
func getResponse(items []ItemHandle, limit int64) StepResult {
	r := StepResult{Items: items, Count: int64(len(items))}
	if limit > 0 && r.Count > limit {
		r.Items = items[:limit]
		r.More = true
	}
	return r
}

func (o *overlay) scan(key, end string) []ItemHandle {
	items := o.storeView.scan(key, end)
	for _, e := range o.events {
		if keystate.Covers(key, end, e.Key) {
			items = withEvent(items, e)
		}
	}
	return items
}

// withEvent applies an event to a sorted list, and returns the result. It does not modify the original list.
func withEvent(items []ItemHandle, e event) []ItemHandle {
	i, known := slices.BinarySearchFunc(items, e.Key, func(h ItemHandle, key string) int {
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
type model = keystate.Model[ItemHandle]

func newModel() *model { return keystate.NewModel(unique.Make[item]) }

// FirstRevision is the revision of a new store's first change.
const FirstRevision = 2

// modelView is a view of the model at revision rev.
type modelView struct {
	*model
	rev int64
}

func (v modelView) scan(key, end string) []ItemHandle { return v.Scan(key, end, v.rev) }

func (v modelView) attached(lease int64) []ItemHandle {
	return slices.DeleteFunc(v.scan(everything, everything), func(h ItemHandle) bool { return h.Value().Lease != lease })
}
