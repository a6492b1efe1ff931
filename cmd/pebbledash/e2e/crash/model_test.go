package crash_test

import (
	"slices"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// model is the expected store.
type model struct{ *keystate.Model[item] }

func newModel() *model { return &model{keystate.NewModel(func(i item) item { return i })} }

// attached returns the keys that are attached to a lease at a revision.
func (m *model) attached(lease, rev int64) []item {
	return slices.DeleteFunc(m.Scan(everything, everything, rev), func(i item) bool { return i.Lease != lease })
}

// effects returns the events that o must cause at revision rev, and the previous values for each of its steps.
//
// REQUIRES: m.Revision == rev-1.
func (m *model) effects(o *op, rev int64) (events []event, prevItems [][]item) {
	for _, s := range o.steps {
		before := m.Scan(s.key, s.end, m.Revision)
		prevItems = append(prevItems, before)
		if s.remove {
			events = append(events, removals(before, rev)...)
			continue
		}
		i := item{Key: s.key, Value: s.value, Create: rev, Mod: rev, Version: 1, Lease: s.lease}
		if len(before) > 0 {
			i.Create, i.Version = before[0].Create, before[0].Version+1
		}
		events = append(events, event{Item: i})
	}
	if o.revoke != 0 {
		events = removals(m.attached(o.revoke, m.Revision), rev)
	}
	return events, prevItems
}

// holds reports whether an op's guard is satisfied.
func (m *model) holds(o *op) bool {
	if o.guard == nil {
		return true
	}
	i, _ := m.At(o.guard.key, m.Revision) // i.Mod is 0 if the key does not exist.
	return i.Mod == o.guard.mod
}

func removals(items []item, rev int64) []event {
	var events []event
	for _, i := range items {
		events = append(events, event{Item: item{Key: i.Key, Mod: rev}, Removed: true})
	}
	return events
}
