package watchcache

import (
	"bytes"
	"math/rand/v2"
)

// An index finds the spans that contain a key. Hub.mu guards the index.
type index struct {
	exact  map[string]*span
	ranges map[rangeKey]*span
	tree   *node
}

type rangeKey struct{ key, end string }

// node is a node of a treap ordered by (key, end). maxEnd is the greatest range end in its subtree, and lets a search
// skip the subtree.
type node struct {
	span        *span
	maxEnd      []byte // nil means unbounded
	priority    uint32
	left, right *node
}

// toInfinity reports whether end is "\x00", which in etcd means that a range has no upper bound.
func toInfinity(end []byte) bool { return len(end) == 1 && end[0] == 0 }

func (x *index) empty() bool { return len(x.exact) == 0 && x.tree == nil }

func (x *index) clear() {
	x.exact = nil
	x.ranges = nil
	x.tree = nil
}

// get returns the span with the given key and range end, adding it if there is none.
func (x *index) get(key, end []byte, maxEvents int) *span {
	if len(end) == 0 {
		sp := x.exact[string(key)]
		if sp == nil {
			sp = &span{key: key, end: end, maxEvents: maxEvents}
			if x.exact == nil {
				x.exact = make(map[string]*span)
			}
			x.exact[string(key)] = sp
		}
		return sp
	}
	rk := rangeKey{string(key), string(end)}
	sp := x.ranges[rk]
	if sp == nil {
		sp = &span{key: key, end: end, maxEvents: maxEvents}
		if x.ranges == nil {
			x.ranges = make(map[rangeKey]*span)
		}
		x.ranges[rk] = sp
		x.tree = insert(x.tree, &node{span: sp, maxEnd: sp.upper(), priority: rand.Uint32()})
	}
	return sp
}

func (x *index) remove(sp *span) {
	if len(sp.end) == 0 {
		delete(x.exact, string(sp.key))
		return
	}
	delete(x.ranges, rangeKey{string(sp.key), string(sp.end)})
	x.tree = remove(x.tree, sp)
}

// stab finds the spans that contain key, and appends them to the given slice.
func (x *index) stab(key []byte, found []*span) []*span {
	if sp := x.exact[string(key)]; sp != nil {
		found = append(found, sp)
	}
	return x.tree.stab(key, found)
}

func (n *node) stab(key []byte, found []*span) []*span {
	for n != nil && (n.maxEnd == nil || bytes.Compare(key, n.maxEnd) < 0) {
		found = n.left.stab(key, found)
		if bytes.Compare(key, n.span.key) < 0 {
			return found // all spans in the right subtree start after key too
		}
		if upper := n.span.upper(); upper == nil || bytes.Compare(key, upper) < 0 {
			found = append(found, n.span)
		}
		n = n.right
	}
	return found
}

// less reports whether span a sorts before span b. Spans sort by key, and then by range end.
func less(a, b *span) bool {
	if c := bytes.Compare(a.key, b.key); c != 0 {
		return c < 0
	}
	return bytes.Compare(a.end, b.end) < 0
}

func (n *node) update() {
	n.maxEnd = n.span.upper()
	for _, child := range [...]*node{n.left, n.right} {
		if n.maxEnd == nil || child == nil {
			continue
		}
		if child.maxEnd == nil || bytes.Compare(child.maxEnd, n.maxEnd) > 0 {
			n.maxEnd = child.maxEnd
		}
	}
}

// split divides the tree n in two: left holds the nodes that sort before sp, and right holds all others.
func split(n *node, sp *span) (left, right *node) {
	if n == nil {
		return nil, nil
	}
	if less(n.span, sp) {
		n.right, right = split(n.right, sp)
		n.update()
		return n, right
	}
	left, n.left = split(n.left, sp)
	n.update()
	return left, n
}

// merge joins two trees. All nodes of the first tree must sort before all nodes of the second.
func merge(a, b *node) *node {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case a.priority > b.priority:
		a.right = merge(a.right, b)
		a.update()
		return a
	default:
		b.left = merge(a, b.left)
		b.update()
		return b
	}
}

func insert(n, add *node) *node {
	if n == nil || add.priority > n.priority {
		add.left, add.right = split(n, add.span)
		add.update()
		return add
	}
	if less(n.span, add.span) {
		n.right = insert(n.right, add)
	} else {
		n.left = insert(n.left, add)
	}
	n.update()
	return n
}

func remove(n *node, sp *span) *node {
	switch {
	case n == nil:
		panic("watchcache: the span to remove is not in the index")
	case n.span == sp:
		return merge(n.left, n.right)
	case less(n.span, sp):
		n.right = remove(n.right, sp)
	default:
		n.left = remove(n.left, sp)
	}
	n.update()
	return n
}
