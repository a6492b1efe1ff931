package crash_test

import (
	"slices"
	"sort"

	"github.com/pebbledash/pebbledash/gateway/conformance/keystate"
)

// model is the expected store: every state of every key. Compactions remove nothing from it.
type model struct {
	revision int64    // the last applied revision
	keys     []string // all keys ever written, sorted
	states   map[string][]state
}

// state is a version of a key, valid from revision Mod on.
type state struct {
	item
	gone bool
}

func newModel() *model { return &model{revision: 1, states: map[string][]state{}} }

// at returns a key's state at a revision, and whether the key existed.
func (m *model) at(key string, rev int64) (item, bool) {
	states := m.states[key]
	i := sort.Search(len(states), func(i int) bool { return states[i].Mod > rev })
	if i == 0 || states[i-1].gone {
		return item{}, false
	}
	return states[i-1].item, true
}

// scan returns the result of a range request at a revision.
func (m *model) scan(key, end string, rev int64) []item {
	return m.filter(rev, func(i item) bool { return keystate.Covers(key, end, i.Key) })
}

// attached returns the keys that are attached to a lease at a revision.
func (m *model) attached(lease, rev int64) []item {
	return m.filter(rev, func(i item) bool { return i.Lease == lease })
}

func (m *model) filter(rev int64, want func(item) bool) []item {
	items := []item{}
	for _, key := range m.keys {
		if i, ok := m.at(key, rev); ok && want(i) {
			items = append(items, i)
		}
	}
	return items
}

// effects returns the events that o must cause at revision rev, and the previous values for each of its steps.
//
// REQUIRES: m.revision == rev-1.
func (m *model) effects(o *op, rev int64) (events []event, was [][]item) {
	for _, s := range o.steps {
		before := m.scan(s.key, s.end, m.revision)
		was = append(was, before)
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
		events = removals(m.attached(o.revoke, m.revision), rev)
	}
	return events, was
}

// holds reports whether an op's guard is satisfied.
func (m *model) holds(o *op) bool {
	if o.guard == nil {
		return true
	}
	i, _ := m.at(o.guard.key, m.revision) // i.Mod is 0 if the key does not exist.
	return i.Mod == o.guard.mod
}

func removals(items []item, rev int64) []event {
	var events []event
	for _, i := range items {
		events = append(events, event{Item: item{Key: i.Key, Mod: rev}, Removed: true})
	}
	return events
}

// apply makes events part of the model.
//
// REQUIRES: m.revision < rev.
func (m *model) apply(rev int64, events []event) {
	for _, e := range events {
		if i, known := slices.BinarySearch(m.keys, e.Key); !known {
			m.keys = slices.Insert(m.keys, i, e.Key)
		}
		s := state{item: e.Item, gone: e.Removed}
		s.Mod = rev // Use rev, not the event's Mod, because model.at searches by Mod.
		m.states[e.Key] = append(m.states[e.Key], s)
	}
	m.revision = rev
}
