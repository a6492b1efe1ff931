//go:build linux

// Package overload has the clients of the overload benchmark. Simulated nodes renew their leases while other clients
// overload the store.
//
// Each kind of client runs in a separate process, so that generating the overload does not delay the nodes.
package overload
