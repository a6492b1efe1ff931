package search

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// definitionsPath is the storage path of CustomResourceDefinitions, below --etcd-prefix.
const definitionsPath = "apiextensions.k8s.io/customresourcedefinitions"

// ObjectRef is the identity of an object, as parsed from its key.
type ObjectRef struct {
	// Path is the resource's path below --etcd-prefix. If the key does not belong to a Kubernetes object, Path is
	// empty and Name is the whole key.
	Path, Namespace, Name []byte
}

// ObjectRefOf parses key. The result's fields share memory with key.
func ObjectRefOf(prefix route.Prefix, key []byte) ObjectRef {
	keyPrefix := prefix.ResourcePath(key)
	if keyPrefix == nil {
		return ObjectRef{Name: key}
	}
	p := ObjectRef{Path: keyPrefix[len(strings.TrimSuffix(string(prefix), "/"))+1 : len(keyPrefix)-1], Name: key[len(keyPrefix):]}
	if namespace, name, ok := bytes.Cut(p.Name, []byte("/")); ok {
		p.Namespace = namespace
		p.Name = name
	}
	return p
}

// InNamespace reports whether the object is in the given namespace, or is that Namespace itself.
//
// REQUIRES: namespace is not empty.
func (r ObjectRef) InNamespace(namespace string) bool {
	return string(r.Namespace) == namespace || (string(r.Path) == "namespaces" && string(r.Name) == namespace)
}

// IsSecret reports whether the key belongs to a Secret. A key outside --etcd-prefix is treated as a Secret if it
// contains "/secrets/".
func (r ObjectRef) IsSecret() bool {
	return string(r.Path) == "secrets" || (r.Path == nil && bytes.Contains(r.Name, []byte("/secrets/")))
}

// IsSecretKey reports whether a key belongs to a Secret, under the given prefix or in the key's own control plane. So a
// user cannot reveal a Secret by choosing a wrong prefix.
func IsSecretKey(planes *route.Planes, prefix route.Prefix, key []byte) bool {
	if !bytes.Contains(key, []byte("/secrets/")) {
		return false
	}
	resource, _ := planes.ResourceOf(key)
	return resource == nil || string(resource) == "secrets" || ObjectRefOf(prefix, key).IsSecret()
}

// ResourceName returns kubectl's name for a resource. path is the resource's storage path below --etcd-prefix.
func ResourceName(_ route.Prefix, path string) string {
	return route.KubectlName(path)
}

func (s *Searcher) nameOf(path string) string { return ResourceName(s.prefix, path) }

// keyPrefix turns a path such as "pods" into a key prefix such as "/registry/pods/". An empty path gives "/registry/".
func (s *Searcher) keyPrefix(path string) string {
	return strings.TrimSuffix(s.prefix.Root()+path, "/") + "/"
}

// Resources resolves a kubectl resource name to storage paths, one for each API group with such a resource. It
// fails with NotFound if the caller can see no such resource.
func (s *Searcher) Resources(ctx context.Context, name string, visible Visible) ([]string, error) {
	if path, ok := objects.BuiltinPath(name); ok && !objects.IsExperimental(path) {
		return []string{path}, nil
	}
	var paths []string
	err := s.withSlot(ctx, func(ctx context.Context) (err error) {
		paths, err = s.resources(ctx, name, visible)
		return err
	})
	return paths, err
}

// resources is like [Searcher.Resources], but must run within withSlot.
func (s *Searcher) resources(ctx context.Context, name string, visible Visible) ([]string, error) {
	path, isBuiltin := objects.BuiltinPath(name)
	if isBuiltin && !objects.IsExperimental(path) {
		return []string{path}, nil
	}
	paths, err := s.storedPaths(ctx, name, visible)
	if err == nil && len(paths) == 0 {
		paths, err = s.customPaths(ctx, name, visible)
	}
	if err == nil && len(paths) == 0 && isBuiltin {
		paths = []string{path}
	}
	if err == nil && len(paths) == 0 {
		err = status.Errorf(codes.NotFound, "no such resource: %q", name)
	}
	return paths, err
}

// storedPaths finds the storage paths for a resource name, such as "widgets" or "widgets.example.com". To do so, it
// reads one key of each stored resource.
func (s *Searcher) storedPaths(ctx context.Context, name string, visible Visible) (paths []string, err error) {
	from := []byte(s.keyPrefix(""))
	end := route.PathEnd([]byte(s.keyPrefix("")))
	for err = errStop; errors.Is(err, errStop); {
		err = s.scan(ctx, from, end, visible, func(c mvcc.Cursor) error {
			path := string(ObjectRefOf(s.prefix, c.Key()).Path)
			if path == "" {
				return nil
			}
			full := s.nameOf(path)
			if plural, _, _ := strings.Cut(full, "."); strings.EqualFold(name, full) || strings.EqualFold(name, plural) || strings.EqualFold(name, path) {
				paths = append(paths, path)
			}
			from = route.PathEnd([]byte(s.keyPrefix(path)))
			return errStop
		})
	}
	return paths, err
}

// customPaths resolves a resource name to storage paths by reading the CustomResourceDefinitions.
func (s *Searcher) customPaths(ctx context.Context, name string, visible Visible) (paths []string, err error) {
	short, _, _ := strings.Cut(name, ".")
	needle := lowerASCII(nil, []byte(short))
	var kv mvccpb.KeyValue
	var folded []byte
	prefix := s.keyPrefix(definitionsPath)
	err = s.scan(ctx, []byte(prefix), route.PathEnd([]byte(prefix)), visible, func(c mvcc.Cursor) error {
		if err := c.BorrowKV(&kv, false); err != nil {
			return err
		}
		// Search the raw bytes for the name first. CustomResourceDefinitions are large, and this avoids decoding most
		// of them.
		plain, _ := objects.Decompress(kv.Value)
		if folded = lowerASCII(folded, plain); !bytes.Contains(folded, needle) {
			return nil
		}
		if definition, err := objects.DecodeLimited(plain); err == nil {
			if custom, ok := objects.CustomResourceOf(definition, name); ok {
				paths = append(paths, custom.Group+"/"+custom.Plural)
			}
		}
		return nil
	})
	slices.Sort(paths)
	return slices.Compact(paths), err
}

// checkNamespace returns a NotFound error unless the caller can see the namespace or an object in it.
func (s *Searcher) checkNamespace(ctx context.Context, name string, visible Visible) error {
	inNamespace := func(key []byte) (bool, error) {
		if !ObjectRefOf(s.prefix, key).InNamespace(name) {
			return false, nil
		}
		return visible(key)
	}
	switch err := s.scan(ctx, []byte(s.keyPrefix("")), route.PathEnd([]byte(s.keyPrefix(""))), inNamespace, func(mvcc.Cursor) error { return errStop }); {
	case errors.Is(err, errStop):
		return nil
	case err != nil:
		return err
	}
	return status.Errorf(codes.NotFound, "no such namespace: %q (or you have no permission to read its objects)", name)
}
