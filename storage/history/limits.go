package history

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strings"
	"sync/atomic"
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

// classes maps keys to their limits. A resource has the same class in all control planes.
type classes struct {
	planes *route.Planes
	all    []class
	byName map[string]int
	// cached holds the last result of the ranges method.
	cached atomic.Pointer[cachedRanges]
}

// keyRanges divides the key space into sorted ranges. All keys in a range have the same limits. It is immutable.
type keyRanges []keyRange

type cachedRanges struct {
	ranges        keyRanges
	planesVersion int64
}

// compactRevKey is the key that kube-apiservers use to coordinate compactions. The history does not keep it.
const compactRevKey = "compact_rev_key"

func newClasses(planes *route.Planes, common Limits, byResource map[string]Limits) *classes {
	c := &classes{planes: planes, all: []class{{"", common}}, byName: map[string]int{}}
	for _, name := range slices.Sorted(maps.Keys(byResource)) {
		c.byName[name] = len(c.all)
		c.all = append(c.all, class{name, byResource[name]})
	}
	return c
}

// of returns the index in c.all of a key's class. For a name without limits of its own, c.byName yields 0, the index of
// the default limits.
func (c *classes) of(key []byte) int {
	if len(c.planes.RootOf(key)) == 0 {
		return c.byName[Other]
	}
	if name := c.resource(key); string(name) != Other {
		return c.byName[string(name)]
	}
	return 0
}

// ranges returns the key ranges for the control planes that are known now.
func (c *classes) ranges() keyRanges {
	version := c.planes.Version()
	if cached := c.cached.Load(); cached != nil && cached.planesVersion == version {
		return cached.ranges
	}
	starts := []string{""}
	for _, prefix := range c.planes.All() {
		root := prefix.Root()
		starts = append(starts, root, route.PathEnd(root))
		for name := range c.byName {
			starts = append(starts, root+name+"/", route.PathEnd(root+name+"/"))
		}
	}
	slices.Sort(starts)
	var ranges keyRanges
	section := 0
	lastClass := 0
	for _, start := range starts {
		class := c.of([]byte(start))
		if c.all[class].keeps() && class != lastClass {
			section++
			lastClass = class
		}
		if len(ranges) == 0 || ranges[len(ranges)-1].class != class {
			ranges = append(ranges, keyRange{start, class, section})
		}
	}
	c.cached.Store(&cachedRanges{ranges, version})
	return ranges
}

// resource returns the name of the resource that a key belongs to.
func (c *classes) resource(key []byte) []byte {
	name, isObject := c.planes.ResourceOf(key)
	if !isObject || len(name) == 0 {
		return nil
	}
	return name
}

// lookup returns the range that contains key. Passing the same hint to successive calls speeds up the lookup of
// neighbouring keys.
func (ranges keyRanges) lookup(key []byte, hint *int) keyRange {
	if string(key) < ranges[*hint].start || (*hint+1 < len(ranges) && string(key) >= ranges[*hint+1].start) {
		*hint = ranges.indexOf(key)
	}
	return ranges[*hint]
}

// keeps reports whether the history is turned on for key.
func (c *classes) keeps(key []byte) bool {
	return c.all[c.of(key)].keeps() && string(key) != compactRevKey
}

// indexOf returns the index of the key range that contains key.
func (ranges keyRanges) indexOf(key []byte) int {
	i, found := slices.BinarySearchFunc(ranges, key, func(p keyRange, key []byte) int {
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
	return slices.ContainsFunc(c.planes.All(), func(prefix route.Prefix) bool {
		start := prefix.Root() + resource + "/"
		return string(span.Key) < route.PathEnd(start) && (span.End == nil || string(span.End) > start)
	})
}

// inSpan returns the index in c.all of each [class] that overlaps span.
func (c *classes) inSpan(span mvcc.Span) []int {
	var in []int
	ranges := c.ranges()
	for _, p := range ranges[ranges.indexOf(span.Key):] {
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
