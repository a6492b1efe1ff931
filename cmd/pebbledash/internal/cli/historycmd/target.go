package historycmd

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/undo"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/route"
)

// target is a range of keys that a command reads.
type target struct {
	key, end string
	// namespace, if set, narrows the range to one Kubernetes namespace: its contents and the Namespace object itself.
	namespace string
	// fallback, if not nil, is the key range to read instead if no versions are found in this one.
	fallback *target
	// isCustom is set if the resource may be a custom resource. Its name must then be looked up among the
	// CustomResourceDefinitions.
	isCustom bool
	// hasCRD is set if a CRD defines the resource. If the user lacks permission to read CRDs, a name such as
	// widgets.example.com is assumed to have a CRD.
	hasCRD bool
	// explicit is set if the user named a resource or a key, rather than whole namespaces.
	explicit bool
	// shallow limits the range to direct children: keys with no further slash after the prefix.
	shallow bool
	// firstOnly lets the server leave out all versions but the first.
	firstOnly bool

	// These fields select the objects when the history is read through kube-apiserver. An empty field matches any
	// value.
	resource, object, kubeNamespace string
}

func keyTarget(key string) target { return target{key: key, explicit: true} }

func prefixTarget(path string) target {
	return target{key: path, end: route.PathEnd(path), explicit: true}
}

// namespaceTarget selects everything in a namespace, or all objects if namespace is "".
func namespaceTarget(prefix route.Prefix, namespace string) target {
	t := prefixTarget(prefix.Root())
	t.namespace = namespace
	t.kubeNamespace = namespace
	t.explicit = false
	return t
}

// keyOf returns the key of an object. The object argument has the form resource/namespace/name, such as
// deployments/shop/web or deploy/shop/web.
func keyOf(prefix route.Prefix, object string) string {
	key := prefix.Join(object)
	if path, _ := prefix.ResourceOf([]byte(key)); !objects.IsBuiltin(string(path)) {
		resource, name, _ := strings.Cut(object, "/")
		if path, ok := objects.BuiltinPath(resource); ok {
			return prefix.Join(path + "/" + name)
		}
	}
	return key
}

// objectKeyTarget returns a [target] for a single key, and fills in the resource, namespace and name from the key.
func objectKeyTarget(prefix route.Prefix, key string) target {
	t := keyTarget(key)
	if ref := search.ObjectRefOf(prefix, []byte(key)); ref.Path != nil {
		t.resource = search.ResourceName(prefix, string(ref.Path))
		t.kubeNamespace = string(ref.Namespace)
		t.object = string(ref.Name)
	}
	return t
}

// limit returns the number of versions to ask for, or 0 for all.
func (t *target) limit() uint32 {
	if t.firstOnly && !t.shallow { // The server does not know which keys a shallow target has.
		return 1
	}
	return 0
}

func (t *target) setResource(resource string) {
	t.resource = resource
	if t.fallback != nil {
		t.fallback.resource = resource
	}
}

// String returns a description for the user, such as "pods/web in namespace shop".
func (t *target) String() string {
	text := t.key
	switch {
	case t.resource != "":
		text = strings.TrimSuffix(t.resource+"/"+t.object, "/")
	case !t.explicit:
		text = "object"
	}
	if t.kubeNamespace != "" {
		text += " in namespace " + t.kubeNamespace
	}
	return terminal.EscapeLine(text)
}

func (t *target) specificity() undo.Specificity {
	switch {
	case t.end == "":
		return undo.ByName
	case t.resource != "":
		return undo.ByResource
	}
	return undo.ByScope
}

func mostSpecificFirst(targets []target) []target {
	return slices.SortedStableFunc(slices.Values(targets), func(a, b target) int { return cmp.Compare(b.specificity(), a.specificity()) })
}
