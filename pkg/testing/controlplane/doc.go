// Package controlplane starts Kubernetes' programs for tests and benchmarks. The credentials, and the flags of kube-apiserver
// that use them, are those of pkg/testing/certs.
//
// [StartAPIServer] is for those that need only kube-apiserver. A whole control plane has fixed ports, and needs a network
// namespace. Its owner runs the processes, with the flags that this package returns.
//
// All functions may be called concurrently.
package controlplane
