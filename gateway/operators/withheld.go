package operators

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"sync"

	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/storage/member"
)

// withheldScan finds the resources that a list leaves out, because the caller has no right to read them. It reveals only
// their names.
type withheldScan struct {
	*query
	mayRead func(key []byte) (bool, error)
	// start is the revision at which the period begins.
	start int64
	// key is the object that is being read. first and last are its values at the ends of the period, or nil.
	key, first, last []byte

	mu sync.Mutex // guards found, because a failed read may still call isHidden; no other lock is taken while it is held
	// found holds the paths of the resources.
	found map[string]bool
}

// listWithheld answers a query with v1alpha1.FieldWithheld.
func (s *versions) listWithheld(ctx context.Context, q *query) (*v1alpha1.ObjectVersionList, error) {
	list := &v1alpha1.ObjectVersionList{Items: []v1alpha1.ObjectVersion{}}
	user, err := s.authorizer.check(ctx, q)
	if err != nil {
		return nil, err
	}
	r := member.VersionsRequest{From: q.from, To: q.to, ChangedOnly: q.changed, Namespace: q.namespace}
	r.Key, r.End = objectRef{}.keys(q.prefix)
	info, _ := request.UserFrom(ctx)
	if by, ok := info.(*caller); ok {
		// Unlike a user of kube-apiserver, this caller needs no right in a namespace to ask. So it learns nothing of it.
		if !by.MayRead(r.Key, r.End) {
			list.History.Withheld = []string{"*"}
		}
		return list, nil
	}
	done, err := s.cfg.AcquireHistorySlot(ctx)
	if err != nil {
		return nil, slotError(err)
	}
	defer done()
	scan := &withheldScan{query: q, mayRead: user.mayRead, found: map[string]bool{}}
	r.Visible = scan.isHidden
	err = s.cfg.Source.Versions(ctx, &r, func(h *member.VersionsHead) error {
		scan.start = h.From
		return nil
	}, scan.add)
	if err != nil {
		return nil, err
	}
	scan.finishObject()
	for _, path := range slices.Sorted(maps.Keys(scan.found)) {
		list.History.Withheld = append(list.History.Withheld, resourceAt(path).String())
	}
	return list, nil
}

// isHidden selects the keys that the caller must not read, until their resource is found.
func (w *withheldScan) isHidden(key []byte) (bool, error) {
	ref := objectRefOf(w.prefix, key)
	if ref == nil || !w.wants(ref) || resourceAt(ref.path) == allResources {
		return false, nil
	}
	w.mu.Lock()
	isFound := w.found[ref.path]
	w.mu.Unlock()
	if isFound {
		return false, nil
	}
	ok, err := w.mayRead(key)
	return !ok, err
}

func (w *withheldScan) add(v *member.PastVersion) error {
	if !bytes.Equal(w.key, v.Key) {
		w.finishObject()
		w.key = bytes.Clone(v.Key)
		w.first = nil
	}
	w.last = nil
	if !v.Tombstone {
		w.last = append([]byte{}, v.Value...)
	}
	if v.Rev.Main <= w.start {
		w.first = w.last
	}
	return nil
}

// finishObject records the resource of the current object, unless the caller would have no use for the object.
func (w *withheldScan) finishObject() {
	value := w.first
	if value == nil && w.withheld == v1alpha1.WithheldAll {
		value = w.last
	}
	if value == nil {
		return
	}
	obj, err := objects.DecodeLimited(value)
	if errors.Is(err, objects.ErrNotObject) || (obj != nil && objects.IsAutoCreated(obj)) {
		return
	}
	if w.changed && w.first != nil && err == nil {
		if last, err := objects.DecodeLimited(w.last); err == nil && reflect.DeepEqual(objects.Manifest(obj), objects.Manifest(last)) {
			return
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.found[objectRefOf(w.prefix, w.key).path] = true
}
