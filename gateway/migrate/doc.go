// Package migrate moves a running etcd or Pebbledash cluster into another running Pebbledash cluster. The
// destination mirrors the source until the clients switch over.
//
// The package is a client of both clusters:
//
//  1. It watches all keys of the source, and writes the events to a file (the spool), because the
//     source may compact them before they are needed.
//  2. It takes a snapshot of the source. The destination replays the snapshot, and stores each version of a
//     key at its original revision.
//  3. It continues with the events of the spool. Leases and compactions have no events, so it polls the
//     source for them. It also fetches a lease when a key first refers to that lease.
//  4. At the end it compares the hashes of both clusters ([Finish]).
//
// A migration can be restarted. It reuses a downloaded snapshot that it has not replayed yet, but starts with an empty
// spool. It asks the destination for its revision, and watches the source from there. If the source has already
// compacted that revision, the migration catches up from a new snapshot (gap.go).
//
// The destination skips changes that it already has. So two processes can safely work on the same migration. For
// example, one can call [Finish] while the other is in [Run].
//
// All functions may be called concurrently. Calls that share a WorkDir copy their snapshots one at a time. The
// callbacks Config.Report and Config.Retrying are called on the goroutine of Run or Finish.
//
// # Files
//
//	mirror.go       Run: configuration, retries, and the main loop
//	cluster.go      the connection to the source or the destination
//	spool.go        the watch of the source, and its queue on disk
//	snapshot.go     download and replay of the source's snapshot
//	batch.go        batches of revisions and leases for the destination
//	gap.go          reconstruction of deletions lost to the source's compaction
//	finish.go       Finish, Status, Abort, and the copy of users
//	compare.go      comparison of both clusters' hashes and leases
//	write_guard.go  detection of late client writes at the source
//	space.go        the check for free space at the destination
//
// In the destination, gateway/migration.go accepts or refuses each batch, and storage/evaluate evaluates it as a
// Mirror request.
package migrate
