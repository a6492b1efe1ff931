package auth

import (
	"bytes"
	"fmt"
	"slices"
	"sort"
)

// PermissionType is the access that a permission grants. An unknown value is preserved, and permits
// nothing.
type PermissionType int32

// The permission types. Their numbers are the same as in etcd's API.
const (
	ReadOnly PermissionType = iota
	WriteOnly
	ReadWrite
)

// Permission grants access to a key or a range of keys.
type Permission struct {
	Type PermissionType `json:"type"`
	Key  []byte         `json:"key"`
	// End is the exclusive end of the range, or unboundedEnd. It is empty for a single key.
	End []byte `json:"end,omitempty"`
}

// unboundedEnd is the End of a range that covers all keys from its Key on.
var unboundedEnd = []byte{0}

// isValid reports whether p covers at least one key.
func (p *Permission) isValid() bool {
	return len(p.Key) > 0 && (len(p.End) == 0 || bytes.Equal(p.End, unboundedEnd) || bytes.Compare(p.Key, p.End) < 0)
}

// reads reports whether p permits reading.
func (p *Permission) reads() bool { return p.Type == ReadOnly || p.Type == ReadWrite }

// rangeName names p's keys in Role.RangesSince. It is part of the file format.
func (p *Permission) rangeName() string { return fmt.Sprintf("%x-%x", p.Key, p.End) }

// grant returns a copy of permissions with p added.
func grant(permissions []Permission, p Permission) []Permission {
	i := sort.Search(len(permissions), func(i int) bool { return bytes.Compare(permissions[i].Key, p.Key) >= 0 })
	updated := slices.Clone(permissions)
	// If p's key range already has a permission, just update its type. Several permissions can start at p.Key, but etcd
	// checks only the first, so we do the same.
	if i < len(updated) && bytes.Equal(updated[i].Key, p.Key) && bytes.Equal(updated[i].End, p.End) {
		updated[i].Type = p.Type
		return updated
	}
	updated = append(updated, p)
	sort.Slice(updated, func(i, j int) bool { return bytes.Compare(updated[i].Key, updated[j].Key) < 0 })
	return updated
}

// span is the key range [begin, end). A nil end is unbounded.
type span struct{ begin, end []byte }

func spanOf(p Permission) span {
	switch {
	case len(p.End) == 0:
		return span{p.Key, append(bytes.Clone(p.Key), 0)}
	case bytes.Equal(p.End, unboundedEnd):
		return span{p.Key, nil}
	}
	return span{p.Key, p.End}
}

// spans is a set of keys, stored as a list of ranges. [spans.merge] makes the ranges sorted and disjoint.
type spans []span

func (s spans) merge() spans {
	slices.SortFunc(s, func(a, b span) int { return bytes.Compare(a.begin, b.begin) })
	var merged spans
	for _, next := range s {
		if len(merged) == 0 || merged[len(merged)-1].endsBefore(next.begin) {
			merged = append(merged, next)
			continue
		}
		last := &merged[len(merged)-1]
		if last.end != nil && (next.end == nil || bytes.Compare(last.end, next.end) < 0) {
			last.end = next.end
		}
	}
	return merged
}

// endsBefore reports whether s.end is strictly less than key. It returns false for an unbounded span.
func (s span) endsBefore(key []byte) bool { return s.end != nil && bytes.Compare(s.end, key) < 0 }

// contain returns true if s covers the range [key, end). If end is unboundedEnd, the range has no upper bound.
// Otherwise, if end is empty or end <= key, only the single key is checked.
func (s spans) contain(key, end []byte) bool {
	i := sort.Search(len(s), func(i int) bool { return bytes.Compare(s[i].begin, key) > 0 }) - 1
	if i < 0 || (s[i].end != nil && bytes.Compare(s[i].end, key) <= 0) {
		return false
	}
	switch {
	case len(end) == 0 || s[i].end == nil:
		return true
	case bytes.Equal(end, unboundedEnd):
		return false
	}
	return bytes.Compare(end, s[i].end) <= 0
}
