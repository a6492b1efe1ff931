package operators

import (
	"context"
	"errors"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// namespacesPath is the storage path of Namespace objects, below --etcd-prefix.
const namespacesPath = "namespaces"

// allResources is the RBAC wildcard that stands for every resource.
var allResources = schema.GroupResource{Group: "*", Resource: "*"}

// versionAuthorizer controls access to an object's versions. The user needs permission to read the object itself.
type versionAuthorizer struct {
	chooser *planeChooser
	// kube authorizes the users of kube-apiserver. It is nil without a kubeconfig.
	kube authorizer.Authorizer
}

// resourceAt returns the Kubernetes resource that is stored under path, or allResources if the path is unknown.
//
// Permission checks must use this result, not the resource name that the user typed. The typed name may be an alias
// for a different resource.
func resourceAt(path string) schema.GroupResource {
	if known, ok := objects.BuiltinResource(path); ok {
		return known
	}
	if group, name, ok := strings.Cut(path, "/"); ok && strings.Contains(group, ".") && name != "" && !strings.Contains(name, "/") {
		return schema.GroupResource{Group: group, Resource: name}
	}
	return allResources
}

// A reader is the user who reads versions in one request.
type reader struct {
	// mayRead reports whether the user may read a key.
	mayRead func(key []byte) (bool, error)
	// direct is the user of the store. It is zero for a user of kube-apiserver.
	direct gateway.Caller
	// kube is nil for a user of the store.
	kube *kubeUser
}

// check returns an error if the user lacks permission to read the resource or object that q asks for. It also sets q.prefix.
func (a *versionAuthorizer) check(ctx context.Context, q *query) (r reader, err error) {
	info, ok := request.UserFrom(ctx)
	if !ok {
		return r, apierrors.NewUnauthorized("the request has no authenticated user")
	}
	if q.prefix, err = a.chooser.prefixFor(ctx); err != nil {
		return r, err
	}
	named := objectRef{path: q.path, namespace: q.namespace, name: q.name}
	allowed := q.path == ""
	if by, ok := info.(*caller); ok {
		if !by.seesValues {
			return r, apierrors.NewForbidden(v1alpha1.GroupVersion.WithResource("objectversions").GroupResource(), "",
				errors.New("unauthenticated clients can read objects only through localhost; "+
					"to allow other addresses, enable authentication or require client certificates"))
		}
		allowed = allowed || by.MayRead(named.keys(q.prefix))
		r.direct = by.Caller
		r.mayRead = func(key []byte) (bool, error) {
			ok, err := by.Visible(key)
			if err != nil {
				return false, apierrors.NewForbidden(resourceAt(q.path), q.name, errRevoked)
			}
			return ok, nil
		}
	} else {
		by := &kubeUser{versionAuthorizer: a, userInfo: info, decisions: map[review]bool{}, creations: map[objectRef]int64{}}
		r.kube = by
		r.mayRead = func(key []byte) (bool, error) {
			return by.mayReadAny(ctx, q.enclosingRefs(objectRefOf(q.prefix, key))...)
		}
		if !allowed {
			allowed, err = by.mayReadAny(ctx, named)
		}
	}
	// If the user lacks permission, return an error rather than a misleading empty list.
	if err == nil && !allowed {
		err = apierrors.NewForbidden(resourceAt(q.path), q.name, errors.New("to read the versions of an object, you need permission to read that object"))
	}
	return r, err
}

// enclosingRefs returns the scopes in which to check the user's permission to read an object. For a Pod, these might be
// "all Pods" and "the Pods in its namespace". Permission in one scope is enough.
func (q *query) enclosingRefs(ref *objectRef) (all []objectRef) {
	if ref == nil {
		return nil
	}
	// Put the widest scope first. Permission checks are cached, so one check of "all Pods" can serve for every Pod.
	wide := objectRef{path: ref.path}
	if q.name != "" {
		wide.name = ref.name
	}
	if q.namespace == "" {
		all = append(all, wide)
	}
	switch {
	case ref.namespace != "":
		all = append(all, objectRef{path: ref.path, namespace: ref.namespace, name: wide.name})
	case ref.path == namespacesPath:
		all = append(all, *ref)
	}
	return all
}

// maxReviews limits the SubjectAccessReviews sent for one page of results. The reviews are slow, and a member serves
// only a few history requests at once, so a request with many reviews would hold up the others.
const maxReviews = 2000

// A kubeUser represents a user of kube-apiserver for the duration of one request.
type kubeUser struct {
	*versionAuthorizer
	userInfo  user.Info
	decisions map[review]bool
	// creations caches the results of rightSince, by scope.
	creations map[objectRef]int64
}

// A review asks kube-apiserver whether a user may apply a verb to a scope.
type review struct {
	verb string
	objectRef
}

// verbFor returns the verb that is needed to read the named object, or all objects if name is empty.
func verbFor(name string) string {
	if name == "" {
		return "list"
	}
	return "get"
}

// mayReadAny reports whether the user may read any of refs. It fails if kube-apiserver does not answer, so that a list
// never silently omits objects.
func (u *kubeUser) mayReadAny(ctx context.Context, refs ...objectRef) (bool, error) {
	for _, ref := range refs {
		if allowed, err := u.may(ctx, review{verbFor(ref.name), ref}); allowed || err != nil {
			return allowed, err
		}
	}
	return false, nil
}

func (u *kubeUser) may(ctx context.Context, r review) (bool, error) {
	if allowed, ok := u.decisions[r]; ok {
		return allowed, nil
	}
	if len(u.decisions) == maxReviews {
		return false, apierrors.NewBadRequest("the request needs permission checks in too many namespaces; " +
			"narrow it to a namespace or a resource")
	}
	decision, _, err := u.kube.Authorize(ctx, u.attributes(r))
	if err != nil {
		return false, err
	}
	u.decisions[r] = decision == authorizer.DecisionAllow
	return u.decisions[r], nil
}

// attributes returns the input for kube-apiserver's authorizer: a request by the user to read the given scope.
func (u *kubeUser) attributes(ref review) authorizer.AttributesRecord {
	resource := resourceAt(ref.path)
	a := authorizer.AttributesRecord{
		User: u.userInfo, Verb: ref.verb, Namespace: ref.namespace, APIGroup: resource.Group, APIVersion: "*", Resource: resource.Resource,
		Name: ref.name, ResourceRequest: true,
	}
	if ref.path == namespacesPath {
		a.Namespace = ref.name // kube-apiserver authorizes the Namespace "x" as an object in namespace x.
	}
	return a
}
