// Package operators serves an API for people who operate the store, shaped like
// Kubernetes': kubectl lists, watches and explains the cluster's members, its raft groups,
// the resources that are stored, and the versions of their objects. The server is
// k8s.io/apiserver's.
//
// # Who may ask
//
//  1. Who asks directly is a user of the store: by a password, a token, or a certificate's
//     common name (gateway.Caller). Every user may see members and groups, as with etcd's API,
//     and those stored resources whose keys they may read.
//  2. A kube-apiserver that has an APIService for this API asks for its users. It proves
//     itself by its front proxy's certificate, and says by its authorization what they may see
//     (delegation.go).
//  3. Beside such a kube-apiserver, a direct request without a user or a certificate is refused.
//  4. Versions of an object need the right to read the object. It is checked for each key, where the
//     member reads it (rights.go).
//  5. A watch is authenticated and authorized again before each batch of events (recheck.go).
//  6. Nobody can change anything.
//
// # Invariants
//
//  1. Nothing of this is on the path of a client's request, and nothing runs while nobody
//     asks.
//  2. Counting the store takes at most a thirtieth of the time, however often it is asked for.
//  3. Values of keys are shown in versions of objects only, and never kept.
//
// A [Server] may be used concurrently. Its Source must outlive it.
package operators
