package history

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Limits bound the history by age (Retention) and by size on disk (MaxBytes). Nothing is kept if either is 0.
type Limits struct {
	Retention time.Duration
	MaxBytes  int64
}

func (l Limits) keeps() bool { return l.Retention > 0 && l.MaxBytes > 0 }

// Other is the resource name for all keys that belong to no Kubernetes resource.
const Other = route.OtherName

// class is a set of keys that share the same limits.
type class struct {
	// name is the resource's path below --etcd-prefix. It is "" for the keys without limits of their own, which use
	// Config.Limits.
	name string
	Limits
}

// keyRange is a range of keys with the same limits. It ends where the next keyRange starts.
type keyRange struct {
	start string
	class int
	// section identifies the adjacent ranges that may share an sstable. Classes that keep a history must not share an
	// sstable with each other, or Pebble would be unable to estimate their sizes separately.
	section int
}

// classes maps keys to their limits. It is immutable.
type classes struct {
	prefix route.Prefix
	all    []class
	byName map[string]int
	// ranges divides the key space into sorted ranges. All keys in a range have the same limits.
	ranges []keyRange
}

// compactRevKey is the key that kube-apiservers use to coordinate compactions. The history does not keep it.
const compactRevKey = "compact_rev_key"

func newClasses(prefix route.Prefix, common Limits, byResource map[string]Limits) *classes {
	c := &classes{prefix: prefix, all: []class{{"", common}}, byName: map[string]int{}}
	for _, name := range slices.Sorted(maps.Keys(byResource)) {
		c.byName[name] = len(c.all)
		c.all = append(c.all, class{name, byResource[name]})
	}
	root := prefix.Root()
	// Keys outside the root prefix use the limits of the resource named [Other]. If no such limits are configured, the
	// map lookup returns 0, the index of the default limits.
	other := c.byName[Other]
	c.ranges = []keyRange{{class: other}, {start: root}, {start: route.PathEnd(root), class: other}}
	for name, i := range c.byName {
		if name != Other {
			start := root + name + "/"
			c.ranges = append(c.ranges, keyRange{start: start, class: i}, keyRange{start: route.PathEnd(start)})
		}
	}
	slices.SortStableFunc(c.ranges, func(a, b keyRange) int { return cmp.Compare(a.start, b.start) })
	// If two ranges start at the same key, drop the one with the default limits.
	for i := 0; i+1 < len(c.ranges); {
		if c.ranges[i].start != c.ranges[i+1].start {
			i++
		} else if c.ranges[i].class != 0 {
			c.ranges = slices.Delete(c.ranges, i+1, i+2)
		} else {
			c.ranges = slices.Delete(c.ranges, i, i+1)
		}
	}
	section, lastClass := 0, 0
	for i, p := range c.ranges {
		if c.all[p.class].keeps() && p.class != lastClass {
			section, lastClass = section+1, p.class
		}
		c.ranges[i].section = section
	}
	return c
}

// resource returns the name of the resource that a key belongs to.
func (c *classes) resource(key []byte) []byte {
	name, isObject := c.prefix.ResourceOf(key)
	if !isObject || len(name) == 0 {
		return nil
	}
	return name
}

// lookup returns the range that contains key. Passing the same hint to successive calls speeds up the lookup of
// neighbouring keys.
func (c *classes) lookup(key []byte, hint *int) keyRange {
	if string(key) < c.ranges[*hint].start || *hint+1 < len(c.ranges) && string(key) >= c.ranges[*hint+1].start {
		*hint = c.rangeOf(key)
	}
	return c.ranges[*hint]
}

// keeps reports whether the history is turned on for key. The first argument must be the key's class.
func (c *classes) keeps(class int, key []byte) bool {
	return c.all[class].keeps() && string(key) != compactRevKey
}

// rangeOf returns the index in c.ranges of the key range that contains key.
func (c *classes) rangeOf(key []byte) int {
	i, found := slices.BinarySearchFunc(c.ranges, key, func(p keyRange, key []byte) int {
		return strings.Compare(p.start, string(key))
	})
	if !found {
		i--
	}
	return i
}

// touches reports whether the span may contain keys of the resource.
func (c *classes) touches(resource string, span mvcc.Span) bool {
	if resource == Other {
		return true
	}
	start := c.prefix.Root() + resource + "/"
	return string(span.Key) < route.PathEnd(start) && (span.End == nil || string(span.End) > start)
}

// inSpan returns the index in c.all of each [class] that overlaps span.
func (c *classes) inSpan(span mvcc.Span) []int {
	var in []int
	for i := c.rangeOf(span.Key); i < len(c.ranges); i++ {
		p := c.ranges[i]
		if len(in) > 0 && span.End != nil && p.start >= string(span.End) {
			break
		}
		if !slices.Contains(in, p.class) {
			in = append(in, p.class)
		}
	}
	return in
}

// MaxBytes returns the limit on the history's total size on disk. This is Config.Limits.MaxBytes if set, or else the
// sum of the per-resource limits.
func (st *Store) MaxBytes() (n int64) {
	if n = st.classes.all[0].MaxBytes; n > 0 {
		return n
	}
	for _, c := range st.classes.all[1:] {
		if c.keeps() {
			n += min(c.MaxBytes, math.MaxInt64-n)
		}
	}
	return n
}

// NotKept lists the resources that overlap the given span and have their history turned off. The list includes "*" if
// the history is off by default. The list omits short-lived resources, such as events and leases.
func (st *Store) NotKept(span mvcc.Span) (names []string) {
	for _, i := range st.classes.inSpan(span) {
		if c := st.classes.all[i]; !c.keeps() && !slices.Contains(route.EphemeralResources(), c.name) {
			names = append(names, cmp.Or(c.name, "*"))
		}
	}
	return names
}

// KeepsAny reports whether the history keeps the versions of any key in span.
func (st *Store) KeepsAny(span mvcc.Span) bool {
	return slices.ContainsFunc(st.classes.inSpan(span), func(i int) bool { return st.classes.all[i].keeps() })
}

// ShortestRetention returns the shortest retention of the resources that have a history.
func (st *Store) ShortestRetention() time.Duration {
	shortest := time.Duration(math.MaxInt64)
	for _, c := range st.classes.all {
		if c.keeps() {
			shortest = min(shortest, c.Retention)
		}
	}
	return shortest
}
