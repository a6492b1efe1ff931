// Package etcd pins the version of etcd that Pebbledash is measured against. It is a separate module, so that etcd's
// server code stays out of Pebbledash's module graph. This module's commands are thin wrappers around etcd's own
// commands.
//
// Only tests and benchmarks run these binaries; ../build.sh builds them.
package etcd
