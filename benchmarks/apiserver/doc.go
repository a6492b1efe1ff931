//go:build linux

// Package apiserver runs a real kube-apiserver on a store, without controllers or nodes. The package simulates the API
// requests of a small cluster.
//
//	apiserver.go  the Server: start, stop, HTTP requests, and the time that reads wait for its watch cache
//	calls.go      the objects of the benchmark, and one Call for each load: Renew, Get, List, Kubectl and Mixed
package apiserver
