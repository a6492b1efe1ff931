// Package route determines which group owns a key.
//
// A route assigns the keys of one Kubernetes resource to a raft group; the core group owns all other
// keys. A [Table] is built from the flags once, when a cluster is bootstrapped ([Parse]). It is stored in
// the data directory as text, and later starts read it from there ([Decode]). The routes of a
// cluster never change.
//
// # Keys
//
// The route for pods covers the exact key /registry/pods, and every key that begins with /registry/pods/. These keys
// do not form one contiguous range, as this list of keys and their owners shows. It is in byte order:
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
// [PathOf] translates a name in the style of kube-apiserver's --etcd-servers-overrides to the key prefix under which
// kube-apiserver stores the resource: <etcd-prefix>/<path>/. A name has one of three forms. In this list, "group" means
// a Kubernetes API group, not a raft group.
//
//  1. <group>/<resource>, for a group that is built into Kubernetes (builtinGroups). The group may be
//     empty, as in "/nodes". The path is <resource>, with a few historical exceptions (builtinPaths).
//     For example, "coordination.k8s.io/leases" has the path "leases", and "/nodes" has the path
//     "minions". Both "events.k8s.io/events" and "/events" have the path "events".
//  2. <group>/<resource>, for any other group. The group must contain a dot. The path is
//     <group>/<resource>. This form covers custom resources, and also
//     "apiextensions.k8s.io/customresourcedefinitions" and "apiregistration.k8s.io/apiservices".
//     NB: some groups that end in k8s.io, such as gateway.networking.k8s.io, hold custom resources and belong here.
//  3. <resource> alone, for a built-in resource of any group. The path is the same as in form 1. For
//     example, "ingresses" has the path "ingress". This form also works for groups that are newer than
//     builtinGroups.
//
// [Resolve] also takes the other spellings that users bring, in any case: <resource>.<group>, and for a built-in resource
// its singular, kubectl's short name, and its path.
//
// # Files
//
//	table.go      the Table: building it, and finding the owners of a key or a span
//	parse.go      parsing --resource-groups into a Table, and checks of names
//	text.go       the text form in which a Table is stored
//	prefix.go     the Prefix (--etcd-prefix), and the resource that a key belongs to
//	pattern.go    prefixes with wildcards, which stand for many control planes
//	planes.go     the set of control planes in a store, and how they are recognised
//	resource.go   the path for a resource's name (PathOf); lists of built-in and ephemeral resources
//	spelling.go   the other spellings of a name (Resolve), and the one for people (KubectlName)
//	resources.go  IDs for a Table's resources, used in metrics; the group of a resource
//	settings.go   per-resource settings, such as --watch-cache-sizes=pods#5000
//
// # Invariants
//
//  1. Every key has exactly one owner.
//  2. A Table is immutable, and may be used concurrently.
//  3. No key changes its owner when Kubernetes or this package is upgraded. To ensure this, a stored Table lists key
//     prefixes such as /registry/minions/, rather than resource names such as "nodes".
package route
