package route

import (
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Resources assigns a number to each resource that a [Table] routes outside core, for metrics. All other keys share
// [Other], so clients cannot add counters by inventing keys. It is immutable.
type Resources struct {
	table *Table
	names []string
	// numbers[i] is the resource number for the keys in [table.borders[i], table.borders[i+1]). A resource number is an
	// index into Resources.names.
	numbers []int
}

// Other and OtherName are the number and name that [Resources] gives to all of core's keys.
const (
	Other     = 0
	OtherName = "other"
)

// Resources returns a numbering of the Kubernetes resources that t routes to groups other than core.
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
