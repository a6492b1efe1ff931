package keystate

import (
	"slices"
	"sort"
)

// Model holds the versions that a test expects each key to have. It keeps all of them, regardless of compactions. T is
// the type in which the test stores one version of a key.
type Model[T any] struct {
	// Revision is the last applied revision.
	Revision int64

	convert func(Item) T
	// keys holds all keys that were ever written, sorted.
	keys     []string
	versions map[string][]version[T]
}

// version is the state of a key between two changes. The field mod is the revision at which this state begins.
type version[T any] struct {
	mod     int64
	item    T
	removed bool
}

// NewModel returns a Model of an empty store at revision 1.
func NewModel[T any](convert func(Item) T) *Model[T] {
	return &Model[T]{Revision: 1, convert: convert, versions: map[string][]version[T]{}}
}

// At returns a key's state at a revision, and whether the key existed.
func (m *Model[T]) At(key string, rev int64) (item T, ok bool) {
	versions := m.versions[key]
	i := sort.Search(len(versions), func(i int) bool { return versions[i].mod > rev })
	if i == 0 || versions[i-1].removed {
		return item, false
	}
	return versions[i-1].item, true
}

// Scan returns the result of a range request at a revision.
func (m *Model[T]) Scan(key, end string, rev int64) []T {
	items := []T{}
	i, _ := slices.BinarySearch(m.keys, key)
	for ; i < len(m.keys) && Covers(key, end, m.keys[i]); i++ {
		if item, ok := m.At(m.keys[i], rev); ok {
			items = append(items, item)
		}
	}
	return items
}

// Apply adds the events of a revision. REQUIRES: m.Revision < rev.
func (m *Model[T]) Apply(rev int64, events []Event) {
	for _, e := range events {
		if i, known := slices.BinarySearch(m.keys, e.Key); !known {
			m.keys = slices.Insert(m.keys, i, e.Key)
		}
		v := version[T]{mod: rev, removed: e.Removed}
		if !e.Removed {
			v.item = m.convert(e.Item)
		}
		m.versions[e.Key] = append(m.versions[e.Key], v)
	}
	m.Revision = rev
}
