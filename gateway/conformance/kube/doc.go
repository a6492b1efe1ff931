// Package kube tests the store below a real kube-apiserver, with a real controller manager, scheduler,
// hollow nodes and kubectl. It has only tests; README.md explains how to run them.
//
// The test process enters a network namespace of its own before anything
// starts (namespace_test.go), so the ports are always the same and always free,
// and nothing that the control plane binds can be reached from outside.
//
// The session checks three things: the responses to clients, the objects that survive a kill of the store,
// and kube-apiserver's log messages about storage. Each such message must also occur in the same session
// on etcd (storagelog_test.go).
package kube
