package inspect

import (
	"bytes"
	"slices"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// versionWindow collects versions that are newer than a given revision. If they do not all fit within the memory limit,
// the window keeps the oldest versions.
type versionWindow struct {
	after mvcc.Revision
	// limit bounds the total size of the values in the window. A window with only one version may exceed it.
	limit int

	versions []*mvcc.Version
	// size is the total size of the values in the window.
	size int
	// isCut is set once the window has overflowed. The window then keeps only the revisions below w.end.
	isCut bool
	end   mvcc.Revision
}

// add stores a copy of v if it is within the window. If the window overflows, add drops the newest versions.
func (w *versionWindow) add(v *mvcc.Version) error {
	if v.Rev.Compare(w.after) <= 0 || (w.isCut && v.Rev.Compare(w.end) >= 0) {
		return nil
	}
	c := *v
	c.Key = bytes.Clone(v.Key)
	c.Value = bytes.Clone(v.Value)
	w.versions = append(w.versions, &c)
	if w.size += len(c.Value); w.size <= w.limit {
		return nil
	}
	w.size = 0
	for i, v := range w.sorted() {
		if i > 0 && w.size+len(v.Value) > w.limit/2 {
			w.isCut = true
			w.end = v.Rev
			w.versions = slices.Delete(w.versions, i, len(w.versions))
			break
		}
		w.size += len(v.Value)
	}
	return nil
}

// sorted returns the window's versions in revision order, without duplicates.
func (w *versionWindow) sorted() []*mvcc.Version {
	slices.SortFunc(w.versions, func(a, b *mvcc.Version) int { return a.Rev.Compare(b.Rev) })
	w.versions = slices.CompactFunc(w.versions, func(a, b *mvcc.Version) bool { return a.Rev == b.Rev })
	return w.versions
}
