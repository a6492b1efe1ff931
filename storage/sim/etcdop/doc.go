// Package etcdop translates the operations of storage/evaluate into etcd's protocol, so that tests can
// send the random operations of storage/sim to a server. It has no state.
package etcdop
