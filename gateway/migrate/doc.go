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
// # Mirrors
//
// A [Mirror] runs steps 1 to 3 inside the destination's process, for "pebbledash mirror". It also copies the users, and
// no error ends it. Its invariants:
//
//  1. It writes nothing at the source. Errors make it wait longer.
//  2. It changes the copy only after it has checked that the source continues it (continuity.go). Otherwise it sets the
//     copy aside, and begins a new one.
//  3. The member serves no keys while they are in a state that the source has never had.
//  4. A promotion raises and compacts the revision before the member serves a client. The mirror then never follows again.
//
// Setting aside and promoting take the same three steps: a note in the file MIRROR, a restart of the process, and the
// work at its start. So a crash at any moment only repeats the work.
//
// # Concurrency
//
// All functions may be called concurrently. Calls that share a WorkDir copy their snapshots one at a time. The
// callbacks Config.Report and Config.OnRetry are called on the goroutine of Run or Finish.
//
// # Files
//
//	migration.go    Run and Config; how a migration begins or resumes
//	retry.go        one attempt, the loop of attempts, and which errors are transient
//	follow.go       the main loop, which mirrors watched changes, leases and compactions
//	progress.go     phases and progress reports
//	cluster.go      the connection to the source or the destination, and simple calls on it
//	spool.go        the watch of the source, and its queue on disk
//	snapshot.go     download and replay of the source's snapshot; the lock on the work directory
//	batch.go        batches of revisions and leases for the destination
//	gap.go          reconstruction of deletions lost to the source's compaction
//	continuity.go   the check that a source was not restored
//	sightings.go    tells the destination which times it has seen
//	purges.go       the source's purges, and what a purge at the destination changes
//	finish.go       Finish: the steps that end a migration
//	users.go        reading the source's users and roles
//	compare.go      comparison of both clusters' hashes and leases
//	write_guard.go  detection and counting of late client writes at the source
//	status.go       Status and Abort, which try the destination's members until one answers
//	routes.go       the check that the destination's raft groups fit the source's keys
//	space.go        the check for free space at the destination
//
//	mirror.go          Mirror: its start and its end
//	mirror_admit.go    the certificates that a mirror admits
//	mirror_dir.go      a mirror's data directory, the file MIRROR, and earlier copies
//	mirror_source.go   the rounds of attempts; the source's users and members
//	mirror_pacer.go    the limits on snapshots and on the use of the disk
//	mirror_status.go   position, lag and errors
//	mirror_metrics.go  the same as metrics
//	mirror_compare.go  comparisons with the source
//	mirror_promote.go  the promotion, and the check that the source is gone
//
// In the destination, package migrationsvc accepts or refuses each batch, and storage/evaluate evaluates it as a
// Mirror request.
package migrate
