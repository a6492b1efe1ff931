package member

import (
	"bytes"
	"slices"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// place is a position in the order of keys and, within a key, of revisions.
type place struct {
	key []byte
	rev mvcc.Revision
}

func (p place) compare(key []byte, rev mvcc.Revision) int {
	if c := bytes.Compare(p.key, key); c != 0 {
		return c
	}
	return p.rev.Compare(rev)
}

// window collects the requested versions from lo up to hi, within a size limit. Versions may be added in any order,
// and more than once. The next window begins where this one ends.
type window struct {
	wanted VersionsHead
	// changed and visible are copied from the VersionsRequest.
	changed bool
	visible func(key []byte) (bool, error)
	// limit is the approximate capacity in bytes.
	limit int
	lo    place
	// hi is the end of the window: the versions from hi on did not fit. It is valid only if the field ended is true.
	hi    place
	ended bool
	all   []PastVersion
	bytes int

	// last is the key of the most recent call of w.wants. isNewer reports whether this key has a requested version
	// after From. isOlder reports whether it has one at or before From.
	last             []byte
	isNewer, isOlder bool
}

func (v *PastVersion) size() int { return len(v.Key) + len(v.Value) + 200 }

// has reports whether a version is in the window. It returns history.ErrNextSlot if all later keys are
// outside, too.
func (w *window) has(key []byte, rev mvcc.Revision) (bool, error) {
	if w.ended && bytes.Compare(key, w.hi.key) > 0 {
		return false, history.ErrNextSlot
	}
	inside := rev.Main <= w.wanted.To && w.lo.compare(key, rev) <= 0 && (!w.ended || w.hi.compare(key, rev) > 0)
	if !inside || w.visible == nil {
		return inside, nil
	}
	return w.visible(key)
}

// wants reports whether a version in the state should be read and passed to w.add. The caller must present the
// versions of each key from the newest to the oldest.
func (w *window) wants(key []byte, rev mvcc.Revision) (bool, error) {
	if !bytes.Equal(key, w.last) {
		w.last, w.isNewer, w.isOlder = append(w.last[:0], key...), false, false
	}
	switch {
	case rev.Main > w.wanted.To:
	case rev.Main > w.wanted.From:
		w.isNewer = true
	case w.isOlder || w.changed && !w.isNewer:
		return false, nil
	default:
		w.isOlder = true
	}
	return w.has(key, rev)
}

// shows reports whether version i is passed to the caller.
func (w *window) shows(i int) bool {
	v := &w.all[i]
	switch {
	case v.Rev.Main > w.wanted.From:
		return true
	case v.Tombstone || !w.changed:
		return !v.Tombstone
	case i+1 < len(w.all):
		return bytes.Equal(w.all[i+1].Key, v.Key)
	}
	return w.ended && bytes.Equal(w.hi.key, v.Key) // The key's next version is in the next window.
}

// add adds a version. It returns history.ErrNextSlot if all later keys are outside the window.
func (w *window) add(v *mvcc.Version) error {
	if ok, err := w.has(v.Key, v.Rev); err != nil || !ok {
		return err
	}
	c := PastVersion{Version: *v}
	c.Key, c.Value = bytes.Clone(v.Key), bytes.Clone(v.Value)
	w.all = append(w.all, c)
	if w.bytes += c.size(); w.bytes > 2*w.limit {
		w.shrink()
	}
	return nil
}

// shrink sorts the versions, and drops duplicates and versions that were replaced before From. If the remaining
// versions exceed the limit, it sets hi and drops those that do not fit.
func (w *window) shrink() {
	slices.SortFunc(w.all, func(a, b PastVersion) int { return place{a.Key, a.Rev}.compare(b.Key, b.Rev) })
	kept := w.all[:0]
	w.bytes = 0
	for i := range w.all {
		v := &w.all[i]
		if i+1 < len(w.all) {
			next := &w.all[i+1]
			if bytes.Equal(next.Key, v.Key) && (next.Rev == v.Rev || next.Rev.Main <= w.wanted.From) {
				continue
			}
		}
		if len(kept) > 0 && w.bytes+v.size() > w.limit {
			w.hi, w.ended = place{v.Key, v.Rev}, true
			if v.Rev.Main <= w.wanted.From {
				// A newer version of this key may be added later, and replace v as the version that was current at
				// From. So end the window before all versions of this key.
				w.hi.rev = mvcc.Revision{}
			}
			break
		}
		w.bytes += v.size()
		kept = append(kept, *v)
	}
	clear(w.all[len(kept):])
	w.all = kept
}

// next moves on to the next window. It returns false if there is none.
func (w *window) next() bool {
	more := w.ended
	*w = window{wanted: w.wanted, changed: w.changed, visible: w.visible, limit: w.limit, lo: w.hi}
	return more
}
