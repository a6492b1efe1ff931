//go:build linux

// Command kubemark runs a Kubernetes control plane and hollow nodes on Pebbledash or etcd, and puts
// them under load. It compares the latencies that the clients and kube-apiserver observe with
// Kubernetes' SLOs, which this package calls promises. README.md explains how to run it.
//
// The program re-executes itself in a new network namespace, so that ports are always free and
// nothing is reachable from outside.
package main
