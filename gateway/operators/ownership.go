package operators

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// RBAC grants rights by name, and a name can get a new owner. So a right reaches back only as far as its scope has existed:
//
//	a resource in all namespaces  to the creation of the present control plane
//	a resource in one namespace   to the creation of the present namespace
//	an object, by resourceNames   to the creation of the present object
//
// If the namespace or the object does not exist now, nothing tells whose it was, and the right opens no version.

// rightSince returns the revision at which the user's right to an object begins, or 0 if it has no limit. now is the
// store's revision.
//
// REQUIRES: the user may read the object.
func (u *kubeUser) rightSince(ctx context.Context, q *query, ref objectRef, now int64) (int64, error) {
	scope, err := u.widestScope(ctx, verbFor(q.name), ref)
	if err != nil {
		return 0, err
	}
	if since, ok := u.creations[scope]; ok {
		return since, nil
	}
	isWholePlane := scope == objectRef{}
	r := member.VersionsRequest{To: member.Moment{Revision: now}, Serializable: true, SmallBatches: true}
	if isWholePlane {
		r.Key = []byte(q.prefix.Join(route.MarkerPath))
	} else {
		r.Key, _ = scope.keys(q.prefix)
		r.From = r.To
	}
	since := now + 1
	wasDeleted := false
	err = u.chooser.source.Versions(ctx, &r, func(*member.VersionsHead) error { return nil }, func(v *member.PastVersion) error {
		since = v.Head.Create
		if v.Tombstone {
			since = now + 1
			wasDeleted = true
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	// kube-apiserver never deletes the marker, but writes other objects before it. So it counts only if it had a predecessor.
	if isWholePlane && !wasDeleted {
		since = 0
	}
	u.creations[scope] = since
	return since, nil
}

// widestScope returns the first scope in which the user may apply the verb: the whole control plane as the zero objectRef,
// the object's Namespace, or the object.
func (u *kubeUser) widestScope(ctx context.Context, verb string, ref objectRef) (objectRef, error) {
	if ok, err := u.may(ctx, review{verb, objectRef{path: ref.path}}); ok || err != nil {
		return objectRef{}, err
	}
	if ref.namespace == "" {
		return ref, nil
	}
	if ok, err := u.may(ctx, review{verb, objectRef{path: ref.path, namespace: ref.namespace}}); ok || err != nil {
		return objectRef{path: namespacesPath, name: ref.namespace}, err
	}
	return ref, nil
}
