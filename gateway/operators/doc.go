// Package operators serves a Kubernetes-style API for the operators of the store. With it, kubectl lists, watches and
// explains the cluster's members, its raft groups, and the stored resources. It also lists the versions of their
// objects. The package is built on k8s.io/apiserver.
//
// # Files
//
//	server.go             the server, its configuration, start and stop
//	access.go             authentication and authorization of direct callers
//	delegation.go         authentication and authorization through kube-apiserver
//	recheck.go            repeated access checks during a watch
//	kinds.go              the kinds for members, raft groups and stored resources
//	storage.go            get, list and watch for these kinds
//	collection.go         one kind's objects in memory, with their resource versions
//	count.go, shares.go   usage counts by resource, namespace and field manager
//	versions.go           versions of objects: queries and pagination
//	versionauthorizer.go  permission checks for versions of objects
//	search.go             searches for current objects
//
// gateway/objects resolves kubectl's names to resources, and storage/route maps resources to their keys.
//
// # Access
//
//  1. A direct caller is a user of the store, identified by a password, a token, or a certificate's
//     common name. Every user may see members and groups, as with etcd's API. A user may see a stored
//     resource if they may read its keys.
//  2. A kube-apiserver that has an APIService for this API forwards the requests of its own users. It
//     identifies itself with its front proxy certificate. That kube-apiserver also decides which
//     objects its users may see (delegation.go).
//  3. While the store's authentication is off, direct callers may be anonymous. But if forwarding by kube-apiserver is
//     configured, they need a client certificate, so that they cannot bypass its RBAC.
//  4. To see the versions of an object, a caller needs the right to read the object. The member checks
//     this right for each key as it reads the key (versionauthorizer.go).
//  5. A watch is authenticated and authorized again before each batch of events (recheck.go).
//  6. The API is read-only.
//
// # Invariants
//
//  1. Requests of etcd clients do not pass through this API. The API causes no load unless it is called.
//  2. The server spends at most 1/30 of its time counting the store's contents, however often users ask for
//     the counts.
//  3. Stored values appear only in versions of objects, and are never cached.
//
// A [Server] may be used concurrently. Its Source must outlive it.
package operators
