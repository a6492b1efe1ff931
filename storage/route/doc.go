// Package route determines which group owns a key.
//
// A route assigns the keys of one Kubernetes resource to a raft group; the core group owns all other
// keys. A [Table] is built from the flags once, when a cluster is bootstrapped ([Parse]). It is stored in
// the data directory as text, and later starts read it from there ([Decode]). The routes of a
// cluster never change.
//
// # Keys
//
// The route of /registry/pods owns every key that begins with /registry/pods/ and the one key
// /registry/pods. A group therefore owns several separate spans, because keys sort by bytes:
//
//	/registry/podr                 core
//	/registry/pods                 pods, this one key
//	/registry/pods\x00             core
//	/registry/pods-x               core
//	/registry/pods/                pods
//	/registry/pods/default/a       pods
//	/registry/pods0                core
//	/registry/podtemplates/        core
//
// # Resources
//
// kube-apiserver keeps a resource at <prefix>/<path>/, where <prefix> is --etcd-prefix. In this section, "group"
// means a Kubernetes API group. A resource is named as in kube-apiserver's --etcd-servers-overrides:
//
//  1. group/resource, where the group is built into Kubernetes (builtinGroups; /resource means the
//     unnamed group). The path is the resource, with a few historical exceptions (builtinPaths).
//     coordination.k8s.io/leases is at leases, /nodes at minions, and both events.k8s.io/events and
//     /events at events.
//  2. group/resource, where the group is any other name with a dot. The path is group/resource.
//     That covers custom resources, and also apiextensions.k8s.io/customresourcedefinitions and
//     apiregistration.k8s.io/apiservices. NB: a name that ends in k8s.io need not be built in;
//     gateway.networking.k8s.io has custom resources.
//  3. resource alone: a built-in resource of any group. leases is at leases, nodes at minions,
//     ingresses at ingress. This form also works for groups that are newer than builtinGroups.
//
// # Invariants
//
//  1. Every key has exactly one owner.
//  2. A Table is immutable, and may be used concurrently.
//  3. The text form of a table holds the keys themselves, not resource names. So no key changes its owner when
//     Kubernetes or this package is upgraded.
package route
