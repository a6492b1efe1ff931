// Package operators serves a Kubernetes-style API for the operators of the store. With it, kubectl lists, watches
// and explains the cluster's members, its raft groups, the stored resources, and the versions of their objects. It
// is built on k8s.io/apiserver.
//
// # Access
//
//  1. A direct caller is a user of the store, identified by a password, a token, or a certificate's
//     common name. Every user may see members and groups, as with etcd's API, and the stored
//     resources whose keys they may read.
//  2. A kube-apiserver with an APIService for this API sends requests for its users. Its front
//     proxy's certificate identifies it, and its authorization decides what they may see
//     (delegation.go).
//  3. With such a kube-apiserver, a direct request without a user or a certificate is refused.
//  4. Versions of an object need the right to read the object. It is checked for each key, where the
//     member reads it (rights.go).
//  5. A watch is authenticated and authorized again before each batch of events (recheck.go).
//  6. The API is read-only.
//
// # Invariants
//
//  1. The API is not on the path of etcd's clients, and does no work between requests.
//  2. Counting the store takes at most a thirtieth of the time, however often it is asked for.
//  3. Stored values appear only in versions of objects, and are never cached.
//
// A [Server] may be used concurrently. Its Source must outlive it.
package operators
