// Package clients tests the guarantees of etcd's Go client packages: concurrency (locks, elections and transactional
// memory), naming, mirror, namespace, leasing, ordering and snapshot. It also tests the Lock and Election services.
//
// The tests run on one member, and on three members while the leader is killed and restarted. server.Resolve selects
// the program under test: with PEBBLEDASH_CONFORMANCE_TARGET=etcd it is etcd.
package clients
