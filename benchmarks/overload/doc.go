//go:build linux

// Package overload has the clients of the overload benchmark: nodes, which must renew their leases
// in time, and the clients that overload the store. Each kind runs in a process of its own, so that
// the load generator does not delay the nodes.
package overload
