// Package controlplanes keeps the size, the load and the quota of each control plane in a store. route.Planes decides
// which keys form a control plane.
//
// Each member counts for itself, and stores no size. A [Meter] adds up the published changes. After each compaction it
// measures the stored versions again, without reading their values.
//
// # Invariants
//
//  1. A control plane is recognised before watchers see the change that reveals it, unless a raft snapshot brings it.
//  2. A size counts all stored versions, as the store's quota does. It lacks the writes in flight, and it is too high
//     between a compaction and the next measurement.
//  3. Other writes cannot use up the headroom that a full control plane needs to delete objects, and deletions cannot
//     use up the headroom for leases (headroom.go).
//
// A quota is not exact. Writes in flight at different members can exceed it. So can a put with ignore_value whose key
// grows at that moment, and writes before a starting member has measured the store. If a control plane is already
// larger when its quota is set, or when a member starts, the headroom begins at that size.
//
// All methods may be called concurrently.
package controlplanes
