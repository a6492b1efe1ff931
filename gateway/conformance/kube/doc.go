// Package kube tests the store as the backend of a real kube-apiserver, with a real controller manager, scheduler,
// hollow nodes and kubectl. It has only tests; README.md explains how to run them.
//
// The test process first enters a new network namespace (namespace_test.go). So the fixed ports are always free, and
// the control plane cannot be reached from outside.
//
// The tests run a session of kubectl and HTTP requests. They check three things: the responses to clients, the objects
// that survive a kill of the store, and kube-apiserver's log messages about storage. Each such message must also occur
// in the same session on etcd (storagelog_test.go).
package kube
