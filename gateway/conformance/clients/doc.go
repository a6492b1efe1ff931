// Package clients tests the packages of etcd's Go client against the program that server.Resolve selects. These
// packages are concurrency (locks, elections and transactional memory), naming, mirror, namespace, leasing, ordering
// and snapshot. It also tests the Lock and Election services. The tests check the guarantees of these packages and
// services on one member, and on three members while the leader is killed and restarted.
//
// With PEBBLEDASH_CONFORMANCE_TARGET=etcd they run against etcd.
package clients
