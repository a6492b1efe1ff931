package retention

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

// window collects one page of the result of [History.Versions]: the versions in [lo, hi). They may be added in any
// order, and more than once.
type window struct {
	head VersionsHead
	// changedOnly limits the window to keys that have changed since revision head.From (see
	// VersionsRequest.ChangedOnly).
	changedOnly bool
	// visible, if not nil, reports whether the caller may see a key (see VersionsRequest.Visible).
	visible func(key []byte) (bool, error)
	// limit is the approximate size of a full page of results, in bytes.
	limit int
	lo    versionPosition
	// hi is this page's exclusive upper bound. It is valid only if hasHi is set.
	hi       versionPosition
	hasHi    bool
	versions []PastVersion
	bytes    int

	// lastKey is the key that the scan visited last.
	lastKey []byte
	// sawNewer is set once the scan has seen a version of lastKey with head.From < revision <= head.To.
	// sawOlder is set once the scan has seen a version of lastKey with revision <= head.From.
	sawNewer, sawOlder bool
}

func (v *PastVersion) size() int { return len(v.Key) + len(v.Value) + 200 }

// accepts reports whether a version belongs in w. It returns [history.ErrNextSlot] if the key is past the end of w. The
// history is divided into time periods, each sorted by key, and this error makes a scan skip to the next period.
func (w *window) accepts(key []byte, rev mvcc.Revision) (bool, error) {
	if w.hasHi && bytes.Compare(key, w.hi.key) > 0 {
		return false, history.ErrNextSlot
	}
	inside := rev.Main <= w.head.To && w.lo.compare(key, rev) <= 0 && (!w.hasHi || w.hi.compare(key, rev) > 0)
	if !inside || w.visible == nil {
		return inside, nil
	}
	return w.visible(key)
}

// wants reports whether the version of key at rev belongs in w. A scan calls it before loading the version's value.
//
// REQUIRES: the versions of each key are passed newest first.
func (w *window) wants(key []byte, rev mvcc.Revision) (bool, error) {
	if !bytes.Equal(key, w.lastKey) {
		w.lastKey = append(w.lastKey[:0], key...)
		w.sawNewer = false
		w.sawOlder = false
	}
	switch {
	case rev.Main > w.head.To:
	case rev.Main > w.head.From:
		w.sawNewer = true
	case w.sawOlder || (w.changedOnly && !w.sawNewer):
		return false, nil
	default:
		w.sawOlder = true
	}
	return w.accepts(key, rev)
}

// shows reports whether the i-th collected version belongs in the result of History.Versions.
func (w *window) shows(i int) bool {
	v := &w.versions[i]
	switch {
	case v.Rev.Main > w.head.From:
		return true
	case v.Tombstone || !w.changedOnly:
		return !v.Tombstone
	case i+1 < len(w.versions):
		return bytes.Equal(w.versions[i+1].Key, v.Key)
	}
	// The request asks only for changed keys, so show v only if a newer version of its key follows. Since v is the last
	// version on this page, the newer version would be the first on the next page.
	return w.hasHi && bytes.Equal(w.hi.key, v.Key)
}

// add adds a copy of v to w, unless [window.accepts] rejects v.
func (w *window) add(v *mvcc.Version) error { return w.insert(PastVersion{Version: *v}) }

// addReplaced is like add, but marks v as no longer current. It is for versions from the history store.
func (w *window) addReplaced(v *mvcc.Version) error {
	return w.insert(PastVersion{Version: *v, replaced: true})
}

// addEarly is like addReplaced, but also sets PastVersion.early.
func (w *window) addEarly(v *mvcc.Version) error {
	return w.insert(PastVersion{Version: *v, replaced: true, early: true})
}

func (w *window) insert(c PastVersion) error {
	if ok, err := w.accepts(c.Key, c.Rev); err != nil || !ok {
		return err
	}
	c.Key = bytes.Clone(c.Key)
	c.Value = bytes.Clone(c.Value)
	w.versions = append(w.versions, c)
	if w.bytes += c.size(); w.bytes > 2*w.limit {
		w.shrink()
	}
	return nil
}

// shrink sorts the collected versions and cuts them down to one page. It drops duplicates, and versions that were
// already superseded at revision w.head.From. It then keeps the first w.limit bytes, and leaves the rest for the next
// page.
func (w *window) shrink() {
	slices.SortFunc(w.versions, func(a, b PastVersion) int { return versionPosition{a.Key, a.Rev}.compare(b.Key, b.Rev) })
	kept := w.versions[:0]
	w.bytes = 0
	for i := range w.versions {
		v := &w.versions[i]
		if i+1 < len(w.versions) {
			next := &w.versions[i+1]
			if bytes.Equal(next.Key, v.Key) && (next.Rev == v.Rev || next.Rev.Main <= w.head.From) {
				continue
			}
		}
		if len(kept) > 0 && w.bytes+v.size() > w.limit {
			w.hi = versionPosition{v.Key, v.Rev}
			w.hasHi = true
			if v.Rev.Main <= w.head.From {
				// Move all versions of this key to the next page. Versions arrive in any order, so a version older than
				// v may be added later. On a page without v, that older version would wrongly appear to be the key's
				// value at revision w.head.From.
				w.hi.rev = mvcc.Revision{}
			}
			break
		}
		w.bytes += v.size()
		kept = append(kept, *v)
	}
	clear(w.versions[len(kept):])
	w.versions = kept
}

// next resets w to collect the next page of versions. It returns false if there are no more pages.
func (w *window) next() bool {
	more := w.hasHi
	covered := w.revisionsCovered()
	*w = window{head: w.head, changedOnly: w.changedOnly, visible: w.visible, limit: w.limit, lo: w.hi}
	// The versions of a key arrive newest first, so each page would copy all later ones before it finds its own. If one key
	// has filled a page, guess where the next page ends.
	if from := w.lo.rev.Main; covered > 0 && from > w.head.From && covered <= (w.head.To-from)/2 {
		w.hi = versionPosition{w.lo.key, mvcc.Revision{Main: from + 2*covered}}
		w.hasHi = true
	}
	return more
}

// revisionsCovered returns the number of revisions that the page covers, if it begins and ends in one key. Otherwise it returns 0.
func (w *window) revisionsCovered() int64 {
	if !w.hasHi || len(w.versions) == 0 || !bytes.Equal(w.versions[0].Key, w.hi.key) {
		return 0
	}
	return w.hi.rev.Main - w.versions[0].Rev.Main
}
