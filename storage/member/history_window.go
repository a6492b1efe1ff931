package member

import (
	"bytes"
	"slices"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// place is one in the order of keys, and of a key's revisions.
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

// window has the versions that are wanted between two places, no more than fit into memory.
// They come in any order, and some come twice; when all have come, the window is whole, and
// the next begins where it ends.
type window struct {
	wanted VersionsHead
	// changed and visible are VersionsRequest's.
	changed bool
	visible func(key []byte) (bool, error)
	// limit is about how many bytes fit.
	limit int
	lo    place
	// hi is where the window ends, if it has an end: what is behind did not fit.
	hi    place
	ended bool
	all   []PastVersion
	bytes int

	// last is the key that wants was asked about last. isNewer says that it has a version that is
	// wanted behind the first moment, isOlder that it had one before.
	last             []byte
	isNewer, isOlder bool
}

func (v *PastVersion) size() int { return len(v.Key) + len(v.Value) + 200 }

// has says whether a version is in the window. It returns history.ErrNextSlot if those that follow
// are not, either.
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

// wants says whether add needs a version of the state. Of a key the newest is asked about first.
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

// shows says whether who asks is shown the version in place i.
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
	return w.ended && bytes.Equal(w.hi.key, v.Key) // The next window has what replaced it.
}

// add takes a version. It returns history.ErrNextSlot if those that follow are not in the
// window.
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

// shrink drops what has come twice, and what was replaced before the first moment, sorts the
// rest, and has the window end where no more fits.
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
				// A later one may come that was current at the first moment.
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

// next begins the next window. It returns false if there is none.
func (w *window) next() bool {
	more := w.ended
	*w = window{wanted: w.wanted, changed: w.changed, visible: w.visible, limit: w.limit, lo: w.hi}
	return more
}
