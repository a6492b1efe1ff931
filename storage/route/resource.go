package route

import (
	"fmt"
	"slices"
	"strings"
)

// builtinGroups are Kubernetes' own API groups that keep their resources at
// <prefix>/<resource>/, as of 1.37.
var builtinGroups = []string{
	"", // pods, nodes, ...
	"admissionregistration.k8s.io",
	"apps",
	"autoscaling",
	"batch",
	"certificates.k8s.io",
	"coordination.k8s.io",
	"discovery.k8s.io",
	"events.k8s.io",
	"extensions",
	"flowcontrol.apiserver.k8s.io",
	"internal.apiserver.k8s.io",
	"lifecycle.k8s.io",
	"networking.k8s.io",
	"node.k8s.io",
	"policy",
	"rbac.authorization.k8s.io",
	"resource.k8s.io",
	"scheduling.k8s.io",
	"storage.k8s.io",
	"storagemigration.k8s.io",
}

// builtinPaths lists the built-in resources whose key path differs from their name.
var builtinPaths = []struct {
	groups   []string
	resource string
	path     string
}{
	{[]string{"", "extensions"}, "replicationcontrollers", "controllers"},
	{[]string{""}, "endpoints", "services/endpoints"},
	{[]string{""}, "nodes", "minions"},
	{[]string{""}, "services", "services/specs"},
	{[]string{"networking.k8s.io", "extensions"}, "ingresses", "ingress"},
	{[]string{"apiextensions.k8s.io"}, "customresourcedefinitions", "apiextensions.k8s.io/customresourcedefinitions"},
	{[]string{"apiregistration.k8s.io"}, "apiservices", "apiregistration.k8s.io/apiservices"},
}

// PathOf returns a resource's path, relative to kube-apiserver's --etcd-prefix and without surrounding slashes. The
// package documentation describes the rules. It takes the name literally; see [Resolve] for other spellings.
func PathOf(resource string) (string, error) {
	group, name, grouped := strings.Cut(resource, "/")
	if !grouped {
		group, name = "", group
	}
	if group == "" && strings.Contains(name, "/") {
		return "", fmt.Errorf("%q is a key, not a resource; leave out the prefix, as in pods or example.com/widgets", resource)
	}
	if err := checkLabel(name); err != nil {
		return "", fmt.Errorf("resource %q: %w", resource, err)
	}
	if group != "" {
		if err := checkDomain(group); err != nil {
			return "", fmt.Errorf("resource %q has an invalid API group: %w", resource, err)
		}
	}
	for _, b := range builtinPaths {
		if name == b.resource && (!grouped || slices.Contains(b.groups, group)) {
			return b.path, nil
		}
	}
	switch {
	case !grouped || slices.Contains(builtinGroups, group):
		return name, nil
	case strings.Contains(group, "."):
		return group + "/" + name, nil
	default:
		return "", fmt.Errorf("resource %q: unknown API group %q; use the group's full name (custom groups contain a dot), "+
			"or omit the group for a built-in resource", resource, group)
	}
}

// EphemeralResources returns the resources whose history is of little value, because their objects are liveness signals
// or expire soon.
func EphemeralResources() []string {
	return []string{"events", "leases", "masterleases", "peerserverleases"}
}
