// Package etcdctl runs an operator's session with the real etcdctl. testdata/session.txt has the commands and their
// output. With PEBBLEDASH_CONFORMANCE_TARGET=etcd the session runs against etcd, which must give the same output.
package etcdctl
