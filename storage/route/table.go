package route

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// MaxGroups is the maximum number of groups, including core. It is also the greatest group ID.
const MaxGroups = 15

// CoreName is the name of the core group.
const CoreName = "core"

// Group holds the ID and the name of a group.
type Group struct {
	ID   mvcc.GroupID
	Name string
}

// Segment is a range of keys, together with the group that owns them.
type Segment struct {
	Group mvcc.GroupID
	Span  mvcc.Span
}

// Table maps keys to groups. It is immutable, and may be used concurrently.
type Table struct {
	prefix string
	groups []Group
	text   string

	// owners[i] owns the keys in [borders[i], borders[i+1]). Invariant: borders[0] is the empty key, the borders are
	// in ascending order, and adjacent owners differ.
	borders [][]byte
	owners  []mvcc.GroupID
}

// groupRoutes is a group, together with the keys that it owns.
type groupRoutes struct {
	Group
	// names holds the group's keys and key prefixes. A name that ends in a slash is a prefix.
	names []string
}

// claim is a span of keys that is routed to a group. The span covers one key or one key prefix.
type claim struct {
	start, end string
	group      Group
}

// CoreOnly returns a table without routes, in which core owns all keys.
func CoreOnly() *Table {
	t, err := build("", nil)
	if err != nil {
		panic(err)
	}
	return t
}

// build creates a table. The groups must be sorted by ID.
func build(prefix string, groups []groupRoutes) (*Table, error) {
	t := &Table{prefix: prefix, groups: []Group{{mvcc.CoreGroup, CoreName}}}
	var claims []claim
	for _, g := range groups {
		t.groups = append(t.groups, g.Group)
		for _, name := range g.names {
			end := name + "\x00"
			if strings.HasSuffix(name, "/") {
				end = PathEnd(name)
			}
			claims = append(claims, claim{start: name, end: end, group: g.Group})
		}
	}
	slices.SortFunc(claims, func(a, b claim) int { return cmp.Compare(a.start, b.start) })
	t.extend("", mvcc.CoreGroup)
	for i, c := range claims {
		if i > 0 && claims[i-1].end > c.start {
			return nil, fmt.Errorf("%s (in group %q) overlaps with %s (in group %q); remove one of the two",
				claims[i-1].start, claims[i-1].group.Name, c.start, c.group.Name)
		}
		t.extend(c.start, c.group.ID)
		t.extend(c.end, mvcc.CoreGroup)
	}
	t.text = encode(prefix, groups)
	if len(t.text) > maxTextBytes {
		return nil, fmt.Errorf("the table that maps resources to raft groups is too large: %d bytes, but the limit is "+
			"%d", len(t.text), maxTextBytes)
	}
	return t, nil
}

// extend assigns all keys >= border to the given group.
//
// REQUIRES: border >= every border that was added earlier.
func (t *Table) extend(border string, owner mvcc.GroupID) {
	n := len(t.owners)
	if n > 0 && string(t.borders[n-1]) == border {
		t.borders, t.owners = t.borders[:n-1], t.owners[:n-1]
		n--
	}
	if n > 0 && t.owners[n-1] == owner {
		return
	}
	// Clip the slice, because callers of Segments might append to it.
	t.borders = append(t.borders, slices.Clip([]byte(border)))
	t.owners = append(t.owners, owner)
}

// Groups returns the groups sorted by ID, so core comes first.
func (t *Table) Groups() []Group { return slices.Clone(t.groups) }

// Lookup returns the group with the given name.
func (t *Table) Lookup(name string) (Group, bool) {
	for _, g := range t.groups {
		if g.Name == name {
			return g, true
		}
	}
	return Group{}, false
}

// EtcdPrefix returns the table's normalized --etcd-prefix, or "" if there are no routes.
func (t *Table) EtcdPrefix() string { return t.prefix }

// Equal reports whether two tables have the same groups with the same keys.
func (t *Table) Equal(other *Table) bool { return t.text == other.text }

// find returns the greatest i for which t.borders[i] <= key.
func (t *Table) find(key []byte) int {
	lo, hi := 0, len(t.borders)
	for hi-lo > 1 {
		if mid := int(uint(lo+hi) / 2); string(t.borders[mid]) <= string(key) {
			lo = mid
		} else {
			hi = mid
		}
	}
	return lo
}

// Of returns the owner of a key. It does not allocate.
func (t *Table) Of(key []byte) mvcc.GroupID { return t.owners[t.find(key)] }

// Segments splits a span by owner and appends the parts to dst, in key order. No part is empty, and adjacent parts
// have different owners. The parts alias the span and the table, and must not be modified.
func (t *Table) Segments(span mvcc.Span, dst []Segment) []Segment {
	if span.Empty() {
		return dst
	}
	for i := t.find(span.Key); ; i++ {
		end, more := t.segmentEnd(i, span)
		dst = append(dst, Segment{t.owners[i], mvcc.Span{Key: span.Key, End: end}})
		if !more {
			return dst
		}
		span.Key = end
	}
}

// OwnersOf returns the groups that own keys in a span. It does not allocate.
func (t *Table) OwnersOf(span mvcc.Span) mvcc.GroupSet {
	var owners mvcc.GroupSet
	if span.Empty() {
		return owners
	}
	for i := t.find(span.Key); ; i++ {
		owners = owners.With(t.owners[i])
		if _, more := t.segmentEnd(i, span); !more {
			return owners
		}
	}
}

// segmentEnd returns the end of the given span or of the table's i-th key range, whichever comes first. It reports
// whether the span continues into the next range.
func (t *Table) segmentEnd(i int, span mvcc.Span) (end []byte, spanContinues bool) {
	if i+1 < len(t.borders) {
		if next := t.borders[i+1]; span.End == nil || string(next) < string(span.End) {
			return next, true
		}
	}
	return span.End, false
}
