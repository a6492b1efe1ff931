package route

import (
	"bytes"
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
	// Shared is set if other groups own keys in Span too.
	Shared bool
}

// Table maps keys to groups. It is immutable, and may be used concurrently.
type Table struct {
	prefix string
	groups []Group
	text   string
	// patternSpan is nil unless prefix is a pattern. It then covers all keys that can match the pattern, and the
	// borders are relative to the root of a control plane.
	patternSpan *mvcc.Span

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
	root := ""
	if head, _, isPattern := strings.Cut(prefix, wildcard); isPattern {
		root = Prefix(prefix).Root()
		t.patternSpan = &mvcc.Span{Key: []byte(head), End: []byte(PathEnd(head))}
	}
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
		t.extend(c.start[len(root):], c.group.ID)
		t.extend(c.end[len(root):], mvcc.CoreGroup)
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
		t.borders = t.borders[:n-1]
		t.owners = t.owners[:n-1]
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

// Misses returns those of the control planes whose keys all belong to core, although the table has other groups.
func (t *Table) Misses(planes []Prefix) []Prefix {
	if t.prefix == "" {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(planes), Prefix(t.prefix).Matches)
}

// find returns the index of the key's range in t.borders.
func (t *Table) find(key []byte) int {
	if t.patternSpan == nil {
		return t.search(key)
	}
	n := Prefix(t.prefix).rootLen(key)
	if n == 0 {
		return 0 // The first range belongs to core.
	}
	return t.search(key[n:])
}

// search returns the greatest i for which t.borders[i] <= key.
func (t *Table) search(key []byte) int {
	lo := 0
	hi := len(t.borders)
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
//
// Under a pattern, a span that is wider than one control plane has countless parts. Segments then returns the whole
// span once for each group, with Segment.Shared set.
func (t *Table) Segments(span mvcc.Span, dst []Segment) []Segment {
	if span.Empty() {
		return dst
	}
	root, below, ok := t.relative(span)
	if !ok {
		owners := t.OwnersOf(span)
		_, isSole := owners.Only()
		for g := range owners.All() {
			dst = append(dst, Segment{Group: g, Span: span, Shared: !isSole})
		}
		return dst
	}
	for i := t.search(below.Key); ; i++ {
		end, more := t.segmentEnd(i, below)
		if !more {
			return append(dst, Segment{Group: t.owners[i], Span: span})
		}
		if root != nil {
			end = slices.Clip(slices.Concat(root, end))
		}
		dst = append(dst, Segment{Group: t.owners[i], Span: mvcc.Span{Key: span.Key, End: end}})
		span.Key = end
	}
}

// relative converts a span to the terms of t.borders, and also returns the root that it has cut off. Under a pattern,
// ok is false unless the span lies in one control plane.
func (t *Table) relative(span mvcc.Span) (root []byte, below mvcc.Span, ok bool) {
	if t.patternSpan == nil {
		return nil, span, true
	}
	n := Prefix(t.prefix).rootLen(span.Key)
	if n == 0 {
		return nil, span, false
	}
	root = span.Key[:n]
	below.Key = span.Key[n:]
	if bytes.HasPrefix(span.End, root) {
		below.End = span.End[n:]
		return root, below, true
	}
	endsWithPlane := len(span.End) == n && bytes.HasPrefix(span.End, root[:n-1]) && span.End[n-1] == '/'+1
	return root, below, endsWithPlane
}

// OwnersOf returns the groups that own keys in a span. Under a pattern it may return more. It does not allocate.
func (t *Table) OwnersOf(span mvcc.Span) mvcc.GroupSet {
	var owners mvcc.GroupSet
	if span.Empty() {
		return owners
	}
	_, below, ok := t.relative(span)
	if !ok {
		if p := t.patternSpan; span.Single() || (!p.Contains(span.Key) && !span.Contains(p.Key)) {
			return owners.With(mvcc.CoreGroup)
		}
		below = mvcc.Span{} // The span may cover a whole control plane.
	}
	for i := t.search(below.Key); ; i++ {
		owners = owners.With(t.owners[i])
		if _, more := t.segmentEnd(i, below); !more {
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
