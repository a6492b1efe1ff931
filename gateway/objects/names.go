package objects

import (
	"slices"
	"strings"
	"sync"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/kubernetes/scheme"

	"github.com/pebbledash/pebbledash/storage/route"
)

// Resource converts a resource's name to the form that route.PathOf accepts. It takes the spellings of [route.Resolve],
// and also kubectl's resource.version.group for a custom resource.
func Resource(name string) string {
	return route.Normalize(route.WithoutVersion(name))
}

// PathOfStored converts the name of a StoredResource to its path below --etcd-prefix. For example,
// "widgets.example.com" becomes "example.com/widgets".
func PathOfStored(name string) (string, error) {
	if resource, group, ok := strings.Cut(name, "."); ok {
		name = group + "/" + resource
	}
	return route.PathOf(name)
}

// BuiltinResource returns the built-in resource at a path below kube-apiserver's --etcd-prefix, if there is one.
func BuiltinResource(path string) (schema.GroupResource, bool) {
	r, ok := builtinResources()[path]
	return r, ok
}

// builtinResources returns Kubernetes' built-in resources, indexed by their paths. Callers must not change the map.
var builtinResources = sync.OnceValue(func() map[string]schema.GroupResource {
	all := map[string]schema.GroupResource{}
	for kind := range scheme.Scheme.AllKnownTypes() {
		plural, _ := meta.UnsafeGuessKindToResource(kind)
		r := plural.GroupResource()
		path, err := route.PathOf(strings.TrimPrefix(r.Group+"/"+r.Resource, "/"))
		if err != nil {
			continue
		}
		// If a resource exists in two API groups, choose the group that comes first alphabetically, but rank
		// "extensions" last.
		if other, ok := all[path]; !ok || other.Group == "extensions" || (r.Group != "extensions" && r.Group < other.Group) {
			all[path] = r
		}
	}
	return all
})

// IsBuiltin reports whether a resource is built into Kubernetes. The path is relative to --etcd-prefix, as in "pods".
func IsBuiltin(path string) bool {
	_, ok := builtinResources()[path]
	return ok || slices.Contains(clusterWide, path) || slices.Contains(route.EphemeralResources(), path)
}

// BuiltinPath returns the path of the built-in resource with the given kubectl name, if there is one.
func BuiltinPath(name string) (string, bool) {
	path, err := route.PathOf(Resource(name))
	return path, err == nil && IsBuiltin(path)
}

// IsExperimental reports whether a built-in resource has only alpha and beta versions. Kubernetes disables such
// resources by default, so a user who types such a name probably means a custom resource with the same name.
func IsExperimental(path string) bool {
	r, ok := builtinResources()[path]
	for kind := range scheme.Scheme.AllKnownTypes() {
		if plural, _ := meta.UnsafeGuessKindToResource(kind); plural.GroupResource() == r && kind.Version == "v1" {
			return false
		}
	}
	return ok
}

// clusterWide lists the built-in resources that are not namespaced. Each is given as a path below kube-apiserver's
// --etcd-prefix.
var clusterWide = []string{
	"apiextensions.k8s.io/customresourcedefinitions", "apiregistration.k8s.io/apiservices", "certificatesigningrequests",
	"clusterrolebindings", "clusterroles", "clustertrustbundles", "csidrivers", "csinodes", "deviceclasses", "devicetaintrules",
	"flowschemas", "ingressclasses", "ipaddresses", "minions", "mutatingadmissionpolicies", "mutatingadmissionpolicybindings",
	"mutatingwebhookconfigurations", "namespaces", "persistentvolumes", "priorityclasses", "prioritylevelconfigurations",
	"resourcepoolstatusrequests", "resourceslices", "runtimeclasses", "servicecidrs", "storageclasses", "storageversionmigrations", "storageversions",
	"validatingadmissionpolicies", "validatingadmissionpolicybindings", "validatingwebhookconfigurations", "volumeattachments",
	"volumeattributesclasses",
}

// Scope indicates whether the objects of a resource are namespaced.
type Scope int

// The values of Scope.
const (
	Namespaced   Scope = iota
	ClusterWide        // in no namespace
	UnknownScope       // a custom resource: namespaced or cluster-wide
)

// ScopeOf returns the scope of the resource at a path below --etcd-prefix.
func ScopeOf(path string) Scope {
	switch {
	case slices.Contains(clusterWide, path):
		return ClusterWide
	case strings.Contains(path, "."):
		return UnknownScope
	default:
		return Namespaced
	}
}
