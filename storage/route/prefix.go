package route

import (
	"bytes"
	"fmt"
	"path"
	"strings"
)

// Prefix is kube-apiserver's --etcd-prefix, such as /registry. Use [ParsePrefix] to create a Prefix.
type Prefix string

// ParsePrefix parses the value of --etcd-prefix.
func ParsePrefix(s string) (Prefix, error) {
	p, err := normalizePrefix(s)
	if err != nil {
		return "", fmt.Errorf("--etcd-prefix: %w", err)
	}
	return Prefix(p), nil
}

// Join appends a path to the prefix. For example, "/registry" and "pods" give "/registry/pods".
func (p Prefix) Join(relPath string) string { return path.Join(string(p), relPath) }

// Root returns the prefix with a trailing slash, such as "/registry/".
func (p Prefix) Root() string { return strings.TrimSuffix(string(p), "/") + "/" }

// PathEnd returns the exclusive end of the range of keys that start with path. For "/a/" it returns "/a0".
//
// REQUIRES: path ends with a slash.
func PathEnd[T string | []byte](path T) T { return T(string(path[:len(path)-1]) + string(rune('/'+1))) }

// ResourceOf returns the part of a key that names its Kubernetes resource, and reports whether the key continues after
// that part. It does not allocate. With the prefix /registry:
//
//	/registry/pods/shop/web             "pods", true
//	/registry/services/specs/shop/web   "services/specs", true
//	/registry/pods                      "pods", false
//	/other/pods                         nil, false
func (p Prefix) ResourceOf(key []byte) (path []byte, isObject bool) {
	n := len(p)
	if n > 1 {
		n++ // Skip the slash after the prefix, unless the prefix is "/".
	}
	if len(key) < n || key[n-1] != '/' || string(key[:len(p)]) != string(p) {
		return nil, false
	}
	return resourceAt(key[n:])
}

// resourceAt is like [Prefix.ResourceOf], for the part of a key that follows the prefix and its slash.
func resourceAt(path []byte) (resource []byte, isObject bool) {
	i := bytes.IndexByte(path, '/')
	// Most resource paths have one segment, such as "pods". Include a second segment for paths such as "services/specs"
	// and "example.com/widgets".
	if i >= 0 && (bytes.IndexByte(path[:i], '.') >= 0 || string(path[:i]) == "services") {
		j := bytes.IndexByte(path[i+1:], '/')
		if j < 0 {
			return path, false
		}
		i += 1 + j
	}
	if i < 0 {
		return path, false
	}
	return path[:i], true
}

// ResourcePath returns the leading part of the key, up to and including the resource, such as "/registry/pods/". It
// returns nil if the key does not name an object. It does not allocate.
func (p Prefix) ResourcePath(key []byte) []byte {
	relPath, isObject := p.ResourceOf(key)
	if !isObject || len(relPath) == 0 || relPath[len(relPath)-1] == '/' {
		return nil
	}
	n := len(strings.TrimSuffix(string(p), "/")) + 1 + len(relPath) + 1
	return key[:n:n]
}

// ResourceName returns the name of the resource at path, such as "nodes" for "/registry/minions/". The result is a
// valid argument for [PathOf].
//
// REQUIRES: path is a result of ResourcePath.
func (p Prefix) ResourceName(path string) string {
	relPath := strings.Trim(strings.TrimPrefix(path, string(p)), "/")
	for _, b := range builtinPaths {
		if relPath == b.path {
			if strings.HasPrefix(relPath, b.groups[0]+"/") {
				return relPath
			}
			return b.resource
		}
	}
	return relPath
}

// normalizePrefix cleans a prefix as kube-apiserver does. The result starts with a slash, and only "/" ends with one.
func normalizePrefix(s string) (string, error) {
	switch {
	case strings.ContainsAny(s, ",;"):
		return "", fmt.Errorf("%q is a list, but only one prefix is allowed; members take a pattern such as /* for "+
			"several control planes", s)
	case strings.Contains(s, wildcard):
		return "", fmt.Errorf("%q is a pattern; name the prefix of one control plane", s)
	case !isPlain(s):
		return "", fmt.Errorf("%q has characters that cannot be used; use letters, digits and any of ._-~:@+/", s)
	}
	return path.Join("/", s), nil
}
