// Package alarms caches the cluster's alarms for the gateway's services, and raises and disarms them.
//
// # Invariants
//
//  1. A Set never changes, and an older one never replaces a newer one.
//
// All methods may be called concurrently.
package alarms
