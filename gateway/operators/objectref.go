package operators

import (
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/storage/route"
)

// objectRef is the parsed key of a Kubernetes object.
type objectRef struct {
	path            string // the resource's path below the prefix
	namespace, name string
}

// objectRefOf parses a key. It returns nil if the key does not belong to an object.
func objectRefOf(prefix route.Prefix, key []byte) *objectRef {
	r := search.ObjectRefOf(prefix, key)
	if r.Path == nil {
		return nil
	}
	return &objectRef{path: string(r.Path), namespace: string(r.Namespace), name: string(r.Name)}
}

// keys returns the key range that r selects, in the form of an etcd Range request.
func (r objectRef) keys(prefix route.Prefix) (key, end []byte) {
	keyPrefix := prefix.Root()
	for _, part := range []string{r.path, r.namespace} {
		if part != "" {
			keyPrefix += part + "/"
		}
	}
	if r.name != "" {
		return []byte(keyPrefix + r.name), nil
	}
	return []byte(keyPrefix), route.PathEnd([]byte(keyPrefix))
}
