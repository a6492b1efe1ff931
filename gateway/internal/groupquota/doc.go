// Package groupquota keeps the quotas of raft groups. Package kvsvc checks writes against them, and package planesvc
// lists and changes them.
//
// A group's quota comes from "pebbledash quota set", or else from --group-quota-backend-bytes. Without either, a group
// that has only Kubernetes' events gets a built-in quota: half of what the other groups leave of the store's quota.
//
// # Invariants
//
//  1. A refusal stores nothing and raises no alarm. So a group takes writes again as soon as it has room.
//  2. Events within the built-in quota hold no more than remains free in the store. A tombstone is no larger than the
//     version that it deletes, so even the expiry of all events fits into the store.
//  3. Each member checks only its own clients' writes, against its own state.
//
// All methods may be called concurrently.
package groupquota
