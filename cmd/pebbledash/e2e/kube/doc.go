// Package kube tests the store as the backend of a real kube-apiserver, with a real controller manager, scheduler,
// hollow nodes and kubectl. It has only tests; README.md explains how to run them.
//
// The test process first enters a new network namespace (namespace_test.go). So the fixed ports are always free, and
// the control plane cannot be reached from outside.
//
// The tests run a session of kubectl and HTTP requests. They check:
//   - the responses to clients
//   - the objects that survive a kill of the store
//   - kube-apiserver's log (storagelog_test.go). A warning or error about storage is allowed only if it also occurs
//     with etcd, according to a recorded baseline.
package kube
