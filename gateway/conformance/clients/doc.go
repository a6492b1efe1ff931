// Package clients tests the guarantees of etcd's Go client packages: concurrency (locks, elections and transactional
// memory), naming, mirror, namespace, leasing, ordering and snapshot. It also tests the Lock and Election services.
//
// The tests run on a single member. Except for namespace and snapshot, they also run on three members, whose leader is
// killed and restarted meanwhile.
// Set PEBBLEDASH_CONFORMANCE_TARGET=etcd to test etcd instead of Pebbledash (see server.Resolve).
package clients
