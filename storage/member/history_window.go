package member

import (
	"bytes"
	"slices"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// versionPosition is a position in a list of versions that is sorted by key and then by revision.
type versionPosition struct {
	key []byte
	rev mvcc.Revision
}

func (p versionPosition) compare(key []byte, rev mvcc.Revision) int {
	if c := bytes.Compare(p.key, key); c != 0 {
		return c
	}
	return p.rev.Compare(rev)
}

// window is one page of the result of [Member.Versions]. It collects the requested versions in [lo, hi), up to a size
// limit. The next window begins at hi. Versions may be added in any order, and more than once.
type window struct {
	head VersionsHead
	// If changed is set, the window includes a key only if it has changed since revision head.From (see
	// VersionsRequest.Changed).
	changed bool
	// visible, if not nil, reports whether the caller may see a key (see VersionsRequest.Visible).
	visible func(key []byte) (bool, error)
	// limit is the approximate maximum size in bytes of the versions in the window.
	limit int
	lo    versionPosition
	// hi is the exclusive end of the page, valid only if hasHi is true. A new page has no end. When the page grows too
	// large, window.shrink drops the last versions and sets hi to where the next page begins.
	hi    versionPosition
	hasHi bool
	all   []PastVersion
	bytes int

	// lastKey is the key of the previous call of [window.wants]. The next two fields describe this key.
	lastKey []byte
	// sawNewer records whether lastKey has a version inside the requested interval, (head.From, head.To]. sawOlder
	// records whether lastKey has a version that is older than the interval.
	sawNewer, sawOlder bool
}

func (v *PastVersion) size() int { return len(v.Key) + len(v.Value) + 200 }

// has reports whether a version belongs in this page of results.
//
// If key is past the end of the page, the error is [history.ErrNextSlot]. A read of the history then skips the rest of
// the current time slot. Each slot is in key order, so its remaining keys are past the end too.
func (w *window) has(key []byte, rev mvcc.Revision) (bool, error) {
	if w.hasHi && bytes.Compare(key, w.hi.key) > 0 {
		return false, history.ErrNextSlot
	}
	inside := rev.Main <= w.head.To && w.lo.compare(key, rev) <= 0 && (!w.hasHi || w.hi.compare(key, rev) > 0)
	if !inside || w.visible == nil {
		return inside, nil
	}
	return w.visible(key)
}

// wants reports whether this page needs the given version. It lets a scan of an MVCC store avoid reading the values of
// all other versions.
// REQUIRES: for each key, the calls go from the newest version to the oldest.
func (w *window) wants(key []byte, rev mvcc.Revision) (bool, error) {
	if !bytes.Equal(key, w.lastKey) {
		w.lastKey, w.sawNewer, w.sawOlder = append(w.lastKey[:0], key...), false, false
	}
	switch {
	case rev.Main > w.head.To:
	case rev.Main > w.head.From:
		w.sawNewer = true
	case w.sawOlder || w.changed && !w.sawNewer:
		return false, nil
	default:
		w.sawOlder = true
	}
	return w.has(key, rev)
}

// shows reports whether the i-th collected version belongs in the result of Member.Versions.
func (w *window) shows(i int) bool {
	v := &w.all[i]
	switch {
	case v.Rev.Main > w.head.From:
		return true
	case v.Tombstone || !w.changed:
		return !v.Tombstone
	case i+1 < len(w.all):
		return bytes.Equal(w.all[i+1].Key, v.Key)
	}
	// The caller wants only changed keys, and v is the last version on this page. If the next page begins with the same
	// key, we cannot tell yet whether the key has changed. Show v to be safe.
	return w.hasHi && bytes.Equal(w.hi.key, v.Key)
}

// add adds v if it belongs in this page. If v's key is past the end of the page, add returns history.ErrNextSlot, so
// that the scan skips the keys that follow (see [window.has]).
func (w *window) add(v *mvcc.Version) error { return w.insert(PastVersion{Version: *v}) }

// addReplaced is like add, but marks v as no longer current. It is for versions from the history store.
func (w *window) addReplaced(v *mvcc.Version) error {
	return w.insert(PastVersion{Version: *v, replaced: true})
}

func (w *window) insert(c PastVersion) error {
	if ok, err := w.has(c.Key, c.Rev); err != nil || !ok {
		return err
	}
	c.Key, c.Value = bytes.Clone(c.Key), bytes.Clone(c.Value)
	w.all = append(w.all, c)
	if w.bytes += c.size(); w.bytes > 2*w.limit {
		w.shrink()
	}
	return nil
}

// shrink sorts the collected versions and trims them to about w.limit bytes.
//
// It first drops duplicates, and versions that were superseded before the requested interval. If that is not enough, it
// ends the page earlier, and leaves the remaining versions to the next page.
func (w *window) shrink() {
	slices.SortFunc(w.all, func(a, b PastVersion) int { return versionPosition{a.Key, a.Rev}.compare(b.Key, b.Rev) })
	kept := w.all[:0]
	w.bytes = 0
	for i := range w.all {
		v := &w.all[i]
		if i+1 < len(w.all) {
			next := &w.all[i+1]
			if bytes.Equal(next.Key, v.Key) && (next.Rev == v.Rev || next.Rev.Main <= w.head.From) {
				continue
			}
		}
		if len(kept) > 0 && w.bytes+v.size() > w.limit {
			w.hi, w.hasHi = versionPosition{v.Key, v.Rev}, true
			if v.Rev.Main <= w.head.From {
				// Of a key's versions from before the requested interval, only the newest is needed. It might not be v,
				// because versions arrive in any order. So keep all these old versions on one page: end this page
				// before the key's first version.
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

// next resets w to collect the next page of versions. It returns false if there are no more pages.
func (w *window) next() bool {
	more := w.hasHi
	*w = window{head: w.head, changed: w.changed, visible: w.visible, limit: w.limit, lo: w.hi}
	return more
}
