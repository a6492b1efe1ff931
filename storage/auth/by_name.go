package auth

import "github.com/tidwall/btree"

// byName is a sorted map whose copies share their unchanged parts. The zero value is empty.
type byName[T any] struct{ tree btree.Map[string, *T] }

// clone returns a copy in constant time.
//
// REQUIRES: m is never changed again.
func (m *byName[T]) clone() byName[T] {
	tree := m.tree // Copy writes to its receiver, and other goroutines may be using m.
	return byName[T]{*tree.Copy()}
}

// get returns nil if the name is unknown.
func (m *byName[T]) get(name string) *T {
	v, _ := m.tree.Get(name)
	return v
}

func (m *byName[T]) set(name string, v *T) { m.tree.Set(name, v) }
func (m *byName[T]) remove(name string)    { m.tree.Delete(name) }
func (m *byName[T]) len() int              { return m.tree.Len() }
func (m *byName[T]) names() []string       { return m.tree.Keys() }

// all iterates in the order of the names.
func (m *byName[T]) all(yield func(string, *T) bool) { m.tree.Scan(yield) }

// equal reports whether both have the same names, with values that isEqual accepts.
func (m *byName[T]) equal(other *byName[T], isEqual func(a, b *T) bool) bool {
	for name, a := range m.all {
		if b := other.get(name); b == nil || !isEqual(a, b) {
			return false
		}
	}
	return m.len() == other.len()
}
