//go:build linux

// Package apiserver runs a real kube-apiserver on a store, without controllers or nodes. It sends kube-apiserver the
// calls of a small cluster.
package apiserver
