package mvcc

import (
	"slices"
	"sort"
)

const (
	// minKeptGapRows is the size below which the remainder of a gap is forgotten.
	minKeptGapRows = 16
	// maxGaps limits the gaps of one store. Eviction is harmless: a read just walks the rows again.
	maxGaps = 1024
	// maxGapKeyBytes limits the length of a gap's bounds.
	maxGapKeyBytes = 1024
)

// gap is a range of user keys, [start, end), in which no key exists.
type gap struct {
	start, end string
	// since is the revision from which on no key exists.
	since int64
	// rows estimates the rows that a read would walk in the gap.
	rows int
	// startsAtPut and endsAtPut are set if a put has moved that bound since a read walked the gap.
	startsAtPut, endsAtPut bool
}

// gapList holds disjoint gaps in key order. They may touch.
type gapList []gap

// search returns the index of the first gap that ends after key.
func (l gapList) search(key []byte) int {
	return sort.Search(len(l), func(i int) bool { return l[i].end > string(key) })
}

// touchesNext reports whether the gap at index i ends where the next one starts.
func (l gapList) touchesNext(i int) bool { return i+1 < len(l) && l[i].end == l[i+1].start }

// without takes a key out of the gap that holds it, if any.
func (l gapList) without(key []byte) gapList {
	i := l.search(key)
	if i == len(l) || l[i].start > string(key) {
		return l
	}
	if len(key) >= maxGapKeyBytes {
		return slices.Delete(l, i, i+1)
	}
	left := l[i]
	right := l[i]
	right.start = string(key) + "\x00"
	right.startsAtPut = true
	left.end = right.start[:len(key)]
	left.endsAtPut = true
	left.rows = l[i].rowsBefore(left.end)
	right.rows -= left.rows
	parts := slices.DeleteFunc([]gap{left, right}, func(g gap) bool { return g.start >= g.end || g.rows < minKeptGapRows })
	return slices.Replace(l, i, i+1, parts...).trimmed()
}

// rowsBefore estimates how many of the gap's rows lie before a new key.
func (g *gap) rowsBefore(key string) int {
	// Few rows lie between two new keys that are much alike. So ascending or descending puts do not wear a gap down.
	const bitsPerCharacter = 4
	switch closerToStart := commonPrefixLen(key, g.start) - commonPrefixLen(key, g.end); {
	case closerToStart > 0 && g.startsAtPut:
		return g.rows >> (bitsPerCharacter * closerToStart)
	case closerToStart < 0 && g.endsAtPut:
		return g.rows - g.rows>>(bitsPerCharacter*-closerToStart)
	}
	return g.rows / 2
}

func commonPrefixLen(a, b string) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}

// with adds g, which replaces the parts of other gaps that it overlaps. It then joins the touching gaps around g that
// date from settledRev or earlier.
func (l gapList) with(g gap, settledRev int64) gapList {
	first := l.search([]byte(g.start))
	end := sort.Search(len(l), func(i int) bool { return l[i].start >= g.end })
	parts := make([]gap, 0, 3)
	if first < end && l[first].start < g.start {
		parts = append(parts, l[first])
		parts[0].end = g.start
	}
	parts = append(parts, g)
	if first < end && l[end-1].end > g.end {
		parts = append(parts, l[end-1])
		parts[len(parts)-1].start = g.end
	}
	l = slices.Replace(l, first, end, parts...)
	for first > 0 && l.touchesNext(first-1) {
		first--
	}
	for l.touchesNext(first) {
		a := &l[first]
		b := &l[first+1]
		if max(a.since, b.since) > settledRev {
			first++
			continue
		}
		*a = gap{a.start, b.end, max(a.since, b.since), a.rows + b.rows, a.startsAtPut, b.endsAtPut}
		l = slices.Delete(l, first+1, first+2)
	}
	return l.trimmed()
}

// trimmed drops the smaller half of the gaps if there are too many.
func (l gapList) trimmed() gapList {
	if len(l) <= maxGaps {
		return l
	}
	sizes := make([]int, len(l))
	for i := range l {
		sizes[i] = l[i].rows
	}
	slices.Sort(sizes)
	return slices.DeleteFunc(l, func(g gap) bool { return g.rows <= sizes[len(sizes)/2] })
}
