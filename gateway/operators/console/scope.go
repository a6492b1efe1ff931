package console

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// scope selects the keys whose changes are shown on the History and Live pages.
type scope struct {
	// Prefix is the common prefix of the scope's keys. Namespace and Name, if set, narrow the scope to matching
	// objects.
	Prefix, Namespace, Name string
}

// keys returns the range of the scope's keys.
func (s scope) keys() (key, end []byte) {
	if s.Prefix == "" {
		return []byte{0}, []byte{0}
	}
	return []byte(s.Prefix), prefixEnd(s.Prefix)
}

// has reports whether the scope includes a key. The key must lie in the range that s.keys returns.
func (s scope) has(prefix route.Prefix, key []byte) bool {
	at := search.ObjectRefOf(prefix, key)
	if s.Name != "" && string(at.Name) != s.Name {
		return false
	}
	return s.Namespace == "" || at.InNamespace(s.Namespace)
}

// isHeartbeat reports whether the changes of a key are Kubernetes' routine: Leases, Events, and kube-apiserver's record of its
// last compaction.
func (c *console) isHeartbeat(key string) bool {
	return key == "compact_rev_key" || (strings.HasPrefix(key, c.prefix.Root()) && historyclient.IsHeartbeat(c.prefix.Root(), key))
}

// wholePrefix returns the prefix of all keys that the pages cover: those of the chosen control plane, or of the store.
func (c *console) wholePrefix() string {
	if c.isShared {
		return c.prefix.Root()
	}
	return ""
}

func mayReadPrefix(r *http.Request, prefix string) bool {
	return callerOf(r).MayRead(scope{Prefix: prefix}.keys())
}

// readablePrefixes returns the sorted prefixes that the user's roles name and let it read. It omits those inside another.
func readablePrefixes(r *http.Request) (all []string) {
	var starts []string
	for _, p := range callerOf(r).Permissions() {
		starts = append(starts, string(p.Key))
	}
	slices.Sort(starts)
	for _, start := range starts {
		if (len(all) == 0 || !strings.HasPrefix(start, all[len(all)-1])) && mayReadPrefix(r, start) {
			all = append(all, start)
		}
	}
	return all
}

// firstPrefix returns the prefix with which a page opens. That is the preferred one if the user may read it, and otherwise one
// of the user's own, if possible in the chosen control plane.
func (c *console) firstPrefix(r *http.Request, preferred string) string {
	if mayReadPrefix(r, preferred) {
		return preferred
	}
	if mayReadPrefix(r, c.prefix.Root()) {
		return c.prefix.Root()
	}
	own := readablePrefixes(r)
	if len(own) == 0 {
		return preferred
	}
	return own[max(0, slices.IndexFunc(own, func(p string) bool { return strings.HasPrefix(p, c.prefix.Root()) }))]
}

// defaultScope returns the scope of a page whose user has selected nothing, and the text for the form. The text is empty if
// the scope includes the control plane.
func (c *console) defaultScope(r *http.Request) (s scope, filter string) {
	s.Prefix = c.firstPrefix(r, c.wholePrefix())
	if !strings.HasPrefix(c.prefix.Root(), s.Prefix) {
		filter = s.Prefix
	}
	return s, filter
}

type link struct{ Name, URL string }

// maxReadableLinks limits the prefixes that a page offers.
const maxReadableLinks = 50

// readableLinks returns links to a page for the prefixes that the user may read, or nil if the user may read all keys.
func readableLinks(r *http.Request, page, parameter string) (all []link) {
	if mayReadPrefix(r, "") {
		return nil
	}
	own := readablePrefixes(r)
	for _, prefix := range own[:min(len(own), maxReadableLinks)] {
		all = append(all, link{prefix, Path + page + "?" + url.Values{parameter: {prefix}}.Encode()})
	}
	return all
}

// request returns a request for the versions in a scope.
func (c *console) request(s scope) *member.VersionsRequest {
	r := &member.VersionsRequest{Namespace: s.Namespace}
	r.Key, r.End = s.keys()
	if s.Name != "" {
		r.Visible = func(key []byte) (bool, error) { return s.has(c.prefix, key), nil }
	}
	return r
}

// hasVersions reports whether the history has a version of any key in scope s, from the given moment on.
func (c *console) hasVersions(r *http.Request, s scope, since member.Moment) (bool, error) {
	req := c.request(s)
	req.From = since
	req.SmallBatches = true
	err := c.History(r.Context(), callerOf(r), req, func(*historypb.Head) error { return nil }, func(*historypb.Version) error { return errStopScan })
	if errors.Is(err, errStopScan) {
		return true, nil
	}
	return false, err
}

// scopeOf parses a user's selection of keys for the History and Live pages. For example:
//
//	/registry/pods/sh      the keys with this prefix
//	shop                   the namespace shop, or else a resource of that name
//	deployments/           all deployments
//	deployments/shop/      the deployments in the namespace shop
//	deployments/web        the deployments named web, in any namespace
//	deployments/shop/web   one deployment
//
// A deleted namespace or resource can still be selected while the history has any of its keys.
//
// REQUIRES: filter is not empty.
func (c *console) scopeOf(r *http.Request, filter string) (scope, error) {
	if strings.HasPrefix(filter, "/") {
		return scope{Prefix: filter}, nil
	}
	resource, rest, hasSlash := strings.Cut(filter, "/")
	// The input is ambiguous. First try it as a namespace or, if it contains a slash, as a key relative to
	// kube-apiserver's prefix. If nothing matches, look up the part before the first slash as a resource name.
	guess := scope{Prefix: c.prefix.Root(), Namespace: filter}
	at := search.ObjectRefOf(c.prefix, []byte(c.prefix.Root()+filter))
	if hasSlash {
		guess = scope{Prefix: c.prefix.Root() + filter, Name: string(at.Name)}
	}
	var denied error
	if !hasSlash || strings.Contains(string(at.Path), "/") {
		ok, err := c.hasVersions(r, guess, member.Moment{})
		if status.Code(err) == codes.PermissionDenied {
			denied = err
		} else if ok || err != nil {
			return guess, err
		}
	}
	path, err := c.resourcePath(r, resource)
	if err == nil {
		return c.scopeIn(r, path, rest)
	}
	if status.Code(err) != codes.NotFound {
		return scope{}, err
	}
	// Finally, try the input as a plain key prefix, such as "myapp/". Clients other than Kubernetes may store keys
	// without a leading slash.
	if ok, _ := c.hasVersions(r, scope{Prefix: filter}, member.Moment{}); ok {
		return scope{Prefix: filter}, nil
	}
	switch {
	case slices.Contains(readablePrefixes(r), filter):
		return scope{Prefix: filter}, nil
	case denied != nil:
		return scope{}, denied
	case hasSlash:
		return scope{}, err
	}
	return scope{}, status.Errorf(codes.NotFound, "no such namespace or resource: %q", filter)
}

// resourcePath returns the storage path of the resource with the given name. It fails if the name is ambiguous.
func (c *console) resourcePath(r *http.Request, name string) (string, error) {
	paths, err := c.Searcher.In(c.prefix).Resources(r.Context(), name, callerOf(r).Visible)
	if len(paths) > 1 {
		return "", badRequest{fmt.Errorf("several API groups have a resource named %q: add the group, as in widgets.example.com", name)}
	}
	if err == nil {
		return paths[0], nil
	}
	// The history may still contain a custom resource whose definition has been deleted.
	if path, pathErr := route.PathOf(objects.Resource(name)); pathErr == nil && status.Code(err) == codes.NotFound {
		if ok, _ := c.hasVersions(r, scope{Prefix: c.prefix.Root() + path + "/"}, member.Moment{}); ok {
			return path, nil
		}
	}
	return "", err
}

// scopeIn selects objects of one resource. The last argument has the form "", "name", "namespace/" or "namespace/name".
func (c *console) scopeIn(r *http.Request, path, rest string) (scope, error) {
	s := scope{Prefix: c.prefix.Root() + path + "/", Name: rest}
	namespace, name, ok := strings.Cut(rest, "/")
	if !ok {
		if objects.ScopeOf(path) == objects.ClusterWide {
			s.Prefix += rest
		}
		return s, nil
	}
	s.Prefix += rest
	s.Name = name
	// Check that the namespace exists. Ignore errors, because the check reads all resources, and the user might lack
	// permission for some.
	if ok, err := c.hasVersions(r, scope{Prefix: c.prefix.Root(), Namespace: namespace}, member.Moment{}); !ok && err == nil {
		return s, status.Errorf(codes.NotFound, "no such namespace: %q", namespace)
	}
	return s, nil
}
