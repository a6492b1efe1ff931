package mvcc

import (
	"bytes"
	"cmp"
	"context"
)

// scanMerge holds the scanners of stores whose keys interleave. No key is in two stores.
type scanMerge struct {
	parts []*Scanner
	// current is the part with the current key, or nil before the first key.
	current *Scanner
}

func scanMerged(ctx context.Context, segments []Segment, rev int64) (*Scanner, error) {
	m := &scanMerge{}
	for _, seg := range segments {
		part, err := seg.Store.scan(ctx, seg.Span, rev)
		if err != nil {
			_ = m.close()
			return nil, err
		}
		part.hasManySegments = true
		m.parts = append(m.parts, part)
	}
	return &Scanner{merge: m, ctx: ctx, main: rev}, nil
}

// nextMerged moves to the least remaining key of all parts.
func (sc *Scanner) nextMerged() bool {
	m := sc.merge
	var least *Scanner
	for _, part := range m.parts {
		if m.current == nil || part == m.current {
			part.Next()
		}
		if sc.err = cmp.Or(sc.err, part.err); sc.err != nil {
			return false
		}
		if !part.done && (least == nil || bytes.Compare(part.key, least.key) < 0) {
			least = part
		}
	}
	if least == nil {
		return false
	}
	m.current = least
	sc.openSegment = least.openSegment
	sc.key = least.key
	sc.rev = least.rev
	sc.headRow = least.headRow
	return true
}

// countMerged counts the remaining keys of all parts.
func (sc *Scanner) countMerged() (n int64, err error) {
	m := sc.merge
	for i := 0; i < len(m.parts) && sc.err == nil; i++ {
		part := m.parts[i]
		if m.current != nil && part != m.current && !part.done {
			n++ // The part is at a key that the merge has not returned yet.
		}
		var rest int64
		rest, sc.err = part.CountRest()
		n += rest
	}
	return n, sc.err
}

func (m *scanMerge) close() (err error) {
	for _, part := range m.parts {
		err = cmp.Or(err, part.Close())
	}
	return err
}
