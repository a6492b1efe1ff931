// Package migrate moves a running cluster, an etcd or a Pebbledash, into another running
// Pebbledash. The destination mirrors the source until the clients switch over.
//
// The package is a client of both clusters:
//
//  1. It watches all keys of the source, and writes the events to a file (the spool), because the
//     source may compact them before they are needed.
//  2. It takes a snapshot of the source. The destination replays it, each version of a key at its
//     original revision.
//  3. It continues with the events of the spool. Leases and compactions have no events, so it asks
//     the source for them regularly, and for a lease when a key first names it.
//  4. At the end it compares the hashes of both clusters ([Finish]).
//
// Only the snapshot survives a restart, and only until it is replayed. The destination's revision
// is its progress: after a restart it continues there, and repeated changes are skipped
// (evaluate.Mirror). If the source has compacted that revision, a newer snapshot fills the gap. Two
// migrations of the same pair may run at once.
//
// gateway/migration.go decides what the destination accepts.
//
// All functions may be called concurrently. Calls that share a WorkDir copy their snapshots one at
// a time. Report and Retrying are called on the goroutine of Run or Finish.
package migrate
