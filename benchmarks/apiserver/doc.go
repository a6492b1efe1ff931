//go:build linux

// Package apiserver runs a real kube-apiserver on a store, without controllers or nodes. The package simulates the API
// requests of a small cluster.
package apiserver
