// Package operators serves a Kubernetes-style API, so that operators can inspect Pebbledash with kubectl. The API shows
// the cluster's members, its raft groups, the stored resources, and past versions of objects. It is built from
// the handlers and filters of k8s.io/apiserver.
//
// # Files
//
//	server.go             the server, its configuration, start and stop
//	routes.go             the paths: resources, discovery, OpenAPI and probes
//	filters.go            the filters that each request passes
//	limits.go             the turns that requests wait for, and the limits of their time
//	access.go             authentication and authorization of direct callers
//	delegation.go         authentication and authorization through kube-apiserver
//	recheck.go            the gate, which repeats the access checks during a watch
//	kinds.go              each kind's names and table columns; loading of members and raft groups
//	storage.go            get and list for members, raft groups and stored resources
//	watcher.go            watches on these three kinds
//	collection.go         one kind's objects in memory, with their resource versions
//	count.go              the scan that counts keys, bytes and writes by resource
//	shares.go             sums and rankings of these counts by namespace and field manager
//	versions.go           get and list for versions of objects, and their errors
//	query.go              the versions that a request selects: field selectors and continue token
//	page.go               reading of one page of versions from the history
//	withheld.go           the resources that a list leaves out for lack of rights
//	objectref.go          conversion between a key and an object's resource, namespace and name
//	versionauthorizer.go  permission checks for versions of objects
//	ownership.go          how far back the right of a Kubernetes user reaches
//	planes.go             the kind ControlPlane, and the choice of a caller's control plane
//	search.go             searches for current objects
//
// gateway/objects resolves kubectl's names to resources, and storage/route maps resources to their keys.
//
// # Access
//
// Callers connect either directly or through kube-apiserver.
//
//  1. A direct caller logs in as a Pebbledash user, with a password, a token or a client certificate. Every user may
//     see members and groups, as with etcd's API. To see a stored resource, a user needs permission to read its keys.
//  2. kube-apiserver forwards the requests of Kubernetes users if an APIService points to this API. The member
//     recognizes kube-apiserver by its front proxy certificate, and asks it which objects these users may see
//     (delegation.go).
//  3. Anonymous direct calls are allowed only if Pebbledash's authentication is off and access through kube-apiserver
//     is not configured. The second condition keeps users from bypassing RBAC by connecting directly.
//  4. To see the versions of an object, a caller needs the right to read the object. The member checks
//     this right for each key as it reads the key (versionauthorizer.go). The right does not reach back to an
//     earlier owner of the name (ownership.go).
//  5. A watch is authenticated and authorized again before each batch of events (recheck.go).
//  6. The API is read-only.
//
// # Invariants
//
//  1. Requests of etcd clients do not pass through this API. The API causes no load unless it is called.
//  2. The server spends at most 1/30 of its time counting the store's contents, however often users ask for
//     the counts.
//  3. The API returns stored values only as part of an object's versions. It never caches these values.
//  4. No number of requests fills the memory. Each runs in a turn, or is one of a limited number of watches (limits.go).
//
// A [Server] may be used concurrently. Its Source must outlive it.
package operators
