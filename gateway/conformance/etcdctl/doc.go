// Package etcdctl runs an operator's session with the real etcdctl. testdata/session.txt has the
// commands and their output. The session runs against the server that package server resolves, so
// PEBBLEDASH_CONFORMANCE_TARGET=etcd shows that etcd gives the same output.
package etcdctl
