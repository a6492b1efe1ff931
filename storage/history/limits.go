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

// piece is a range of keys that belong to the same [class], and so share the same limits. It ends where the next piece
// starts.
type piece struct {
	start string
	class int
}

// classes maps keys to their limits. It is immutable.
type classes struct {
	prefix route.Prefix
	all    []class
	byName map[string]int
	// pieces divides the key space into sorted ranges. All keys in a range have the same limits.
	pieces []piece
}

// maxBytes returns the limit on the history's total size on disk. This is Config.Limits.MaxBytes or, if that is 0, the
// sum of the per-resource limits.
func (c *classes) maxBytes() (n int64) {
	if n = c.all[0].MaxBytes; n > 0 {
		return n
	}
	for _, own := range c.all[1:] {
		if own.keeps() {
			n += min(own.MaxBytes, math.MaxInt64-n)
		}
	}
	return n
}

// compactor is the key that kube-apiservers use to coordinate compactions. The history does not keep it.
const compactor = "compact_rev_key"

func newClasses(prefix route.Prefix, common Limits, own map[string]Limits) *classes {
	c := &classes{prefix: prefix, all: []class{{"", common}}, byName: map[string]int{}}
	for _, name := range slices.Sorted(maps.Keys(own)) {
		c.byName[name] = len(c.all)
		c.all = append(c.all, class{name, own[name]})
	}
	root := strings.TrimSuffix(string(prefix), "/") + "/"
	// Keys outside any Kubernetes resource use the limits of the pseudo-resource [Other]. If Other has no limits of its
	// own, the lookup yields 0, the index of the default limits.
	other := c.byName[Other]
	c.pieces = []piece{{"", other}, {root, 0}, {prefixEnd(root), other}}
	for name, i := range c.byName {
		if name != Other {
			start := root + name + "/"
			c.pieces = append(c.pieces, piece{start, i}, piece{prefixEnd(start), 0})
		}
	}
	slices.SortStableFunc(c.pieces, func(a, b piece) int { return cmp.Compare(a.start, b.start) })
	// Remove duplicate starts. Each resource adds two pieces: one at its first key, and one with the default limits at
	// its end. If another resource begins at exactly that end, drop the piece with the default limits.
	for i := 0; i+1 < len(c.pieces); {
		if c.pieces[i].start != c.pieces[i+1].start {
			i++
		} else if c.pieces[i].class != 0 {
			c.pieces = slices.Delete(c.pieces, i+1, i+2)
		} else {
			c.pieces = slices.Delete(c.pieces, i, i+1)
		}
	}
	return c
}

// prefixEnd returns the end of the range of keys that begin with path, which must end with a slash.
func prefixEnd(path string) string { return path[:len(path)-1] + string(rune('/'+1)) }

// resource returns the name of the resource that a key belongs to.
func (c *classes) resource(key []byte) []byte {
	name, isObject := c.prefix.ResourceOf(key)
	if !isObject || len(name) == 0 {
		return nil
	}
	return name
}

// classOf returns the index of the [class] whose limits apply to key.
//
// *hint remembers the previous key's range, as an index into c.pieces. The hint avoids a search if consecutive keys lie
// in the same range.
func (c *classes) classOf(key []byte, hint *int) int {
	if string(key) < c.pieces[*hint].start || *hint+1 < len(c.pieces) && string(key) >= c.pieces[*hint+1].start {
		*hint = c.pieceOf(key)
	}
	return c.pieces[*hint].class
}

// keeps reports whether the history keeps the versions of key, which belongs to the given [class].
func (c *classes) keeps(class int, key []byte) bool {
	return c.all[class].keeps() && string(key) != compactor
}

// pieceOf returns the index in c.pieces of the key range that contains key.
func (c *classes) pieceOf(key []byte) int {
	i, found := slices.BinarySearchFunc(c.pieces, key, func(p piece, key []byte) int {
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
	start := strings.TrimSuffix(string(c.prefix), "/") + "/" + resource + "/"
	return string(span.Key) < prefixEnd(start) && (span.End == nil || string(span.End) > start)
}

// inSpan returns the index in c.all of each [class] that overlaps span. A class is a set of keys with the same history
// limits.
func (c *classes) inSpan(span mvcc.Span) []int {
	var in []int
	for i := c.pieceOf(span.Key); i < len(c.pieces); i++ {
		p := c.pieces[i]
		if len(in) > 0 && span.End != nil && p.start >= string(span.End) {
			break
		}
		if !slices.Contains(in, p.class) {
			in = append(in, p.class)
		}
	}
	return in
}
