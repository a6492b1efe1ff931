// Package migrate moves a running etcd or Pebbledash cluster into another running Pebbledash cluster. The
// destination mirrors the source until the clients switch over.
//
// The package is a client of both clusters:
//
//  1. It watches all keys of the source, and writes the events to a file (the spool), because the
//     source may compact them before they are needed.
//  2. It takes a snapshot of the source. The destination replays the snapshot, and stores each version of a
//     key at its original revision.
//  3. It sends the spooled events to the destination. It also polls the source for leases and compactions, which
//     produce no events.
//  4. At the end it compares the hashes of both clusters ([Finish]).
//
// After a restart, a migration resumes at the destination's revision, with an empty spool. It reuses an already
// downloaded snapshot if possible. If the source has compacted the needed revisions, the migration catches up from a
// new snapshot (gap.go).
//
// The destination skips changes that it already has. So two processes can safely work on the same migration. For
// example, one can call [Finish] while the other is in [Run].
//
// All functions may be called concurrently. Calls that share a WorkDir copy their snapshots one at a time. The
// callbacks Config.Report and Config.OnRetry are called on the goroutine of Run or Finish.
//
// # Files
//
//	mirror.go       Run and Config; the mirror, and how it begins or resumes a migration
//	retry.go        one attempt, the loop of attempts, and which errors are transient
//	follow.go       the main loop, which mirrors watched changes, leases and compactions
//	progress.go     phases and progress reports
//	cluster.go      the connection to the source or the destination, and simple calls on it
//	spool.go        the watch of the source, and its queue on disk
//	snapshot.go     download and replay of the source's snapshot; the lock on the work directory
//	batch.go        batches of revisions and leases for the destination
//	gap.go          reconstruction of deletions lost to the source's compaction
//	finish.go       Finish: the steps that end a migration
//	users.go        reading the source's users and roles
//	compare.go      comparison of both clusters' hashes and leases
//	write_guard.go  detection and counting of late client writes at the source
//	status.go       Status and Abort, which try the destination's members until one answers
//	routes.go       the check that the destination's raft groups fit the source's keys
//	space.go        the check for free space at the destination
//
// In the destination, package migrationsvc accepts or refuses each batch, and storage/evaluate evaluates it as a
// Mirror request.
package migrate
