// Package clients tests the guarantees of etcd's Go client packages: concurrency (locks, elections and transactional
// memory), naming, mirror, namespace, leasing, ordering and snapshot. It also tests the Lock and Election services.
//
// Each package is tested on a single member. All except namespace and snapshot are also tested on three members, whose
// leader is killed and restarted during the test.
// Set PEBBLEDASH_CONFORMANCE_TARGET=etcd to test etcd instead of Pebbledash (see server.Resolve).
package clients
