package route

import (
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Resources assigns a number to each Kubernetes resource in the routing [Table], for use in metrics. All other
// resources share one number. The assignment is immutable.
type Resources struct {
	table *Table
	names []string
	// numbers maps each key range of the table to its resource: the i-th range belongs to names[numbers[i]].
	numbers []int
}

// Other and OtherName identify the catch-all resource in metrics. That resource covers every key that the core group
// owns.
const (
	Other     = 0
	OtherName = "other"
)

// Resources assigns a number to each Kubernetes resource that has a route in t, for use in metrics.
func (t *Table) Resources() *Resources {
	r := &Resources{table: t, names: []string{OtherName}, numbers: make([]int, len(t.borders))}
	for i, border := range t.borders {
		if t.owners[i] == mvcc.CoreGroup {
			continue
		}
		// Give /registry/pods and /registry/pods/ the same name.
		name := Prefix(t.prefix).ResourceName(strings.TrimSuffix(string(border), "/") + "/")
		n := slices.Index(r.names, name)
		if n < 0 {
			n = len(r.names)
			r.names = append(r.names, name)
		}
		r.numbers[i] = n
	}
	return r
}

// Names returns the resources' names, indexed by the number that [Resources.Of] returns.
func (r *Resources) Names() []string { return slices.Clone(r.names) }

// Of returns the index in [Resources.Names] of the resource that a key belongs to. It does not allocate.
func (r *Resources) Of(key []byte) int { return r.numbers[r.table.find(key)] }

// GroupWithOnly returns the group that owns the resource at a path, such as "events", if that group has no other keys.
func (t *Table) GroupWithOnly(path string) (Group, bool) {
	r := t.Resources()
	number := slices.Index(r.names, path)
	at := slices.Index(r.numbers, number)
	if at < 0 || number == Other {
		return Group{}, false
	}
	for i, owner := range t.owners {
		if owner == t.owners[at] && r.numbers[i] != number {
			return Group{}, false
		}
	}
	return t.groups[slices.IndexFunc(t.groups, func(g Group) bool { return g.ID == t.owners[at] })], true
}
