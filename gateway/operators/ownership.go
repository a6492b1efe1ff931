package operators

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/member"
)

// RBAC grants rights by name, and a name can get a new owner. So a right reaches back only as far as its scope has existed:
//
//	a resource in all namespaces  the whole history
//	a resource in one namespace   to the creation of the present namespace
//	an object, by resourceNames   to the creation of the present object
//
// If the namespace or the object does not exist now, nothing tells whose it was, and the right opens no version.

// rightSince returns the revision at which the user's right to an object begins, or 0 if it has no limit. now is the
// store's revision.
//
// REQUIRES: the user may read the object.
func (u *kubeUser) rightSince(ctx context.Context, q *query, ref objectRef, now int64) (int64, error) {
	if ok, err := u.may(ctx, review{verbFor(q.name), objectRef{path: ref.path}}); ok || err != nil {
		return 0, err
	}
	scope := ref
	if ref.namespace != "" {
		ok, err := u.may(ctx, review{verbFor(q.name), objectRef{path: ref.path, namespace: ref.namespace}})
		if err != nil {
			return 0, err
		}
		if ok {
			scope = objectRef{path: namespacesPath, name: ref.namespace}
		}
	}
	if since, ok := u.creations[scope]; ok {
		return since, nil
	}
	key, _ := scope.keys(q.prefix)
	since, err := creationOf(ctx, u.chooser.source, key, now)
	if err == nil {
		u.creations[scope] = since
	}
	return since, err
}

// creationOf returns the revision that has created the object which is at key now. If there is none, it returns now+1.
func creationOf(ctx context.Context, source Source, key []byte, now int64) (int64, error) {
	revision := now + 1
	at := member.Moment{Revision: now}
	r := member.VersionsRequest{Key: key, From: at, To: at, Serializable: true, SmallBatches: true}
	err := source.Versions(ctx, &r, func(*member.VersionsHead) error { return nil }, func(v *member.PastVersion) error {
		revision = v.Head.Create
		return nil
	})
	return revision, err
}
