// Package member runs one member of a cluster. It opens the data directory, starts the raft groups, and does
// the work that spans groups, such as expiring leases and compacting. The gateway uses the storage through
// this package.
//
// The state is the database to which the raft logs are applied. The sequencer is the member that evaluates
// requests and assigns revisions; it leads the raft group named core. A revision is closed on a member once
// the member has applied every change up to it, in all groups.
//
// The raft logs are synced with every write. The state is not synced. At startup, the member replays the
// logs to bring the state up to date.
//
// # Parts
//
// This package has the paths of reads and writes. Each other job belongs to a part in a package below storage/internal.
// Open finds the directory and the identity first. It then builds each part once, from the settings, functions and earlier
// parts that it needs. No part sees Member or Config.
//
// # Files
//
// The member as a whole:
//
//	member.go      Member
//	config.go      Config and its defaults
//	open.go        Open, which opens the data, and starts the groups and the workers
//	parts.go       builds the parts
//	closing.go     Close, and the cleanup after a failed Open
//	observer.go    passes the events of the groups, the revision line and the sequencer to the parts
//	handler.go     passes the messages and calls of other members to the parts
//	tick.go        the ticks of all groups
//	status.go      getters for leader, term, revisions and sizes
//	exported.go    the names of the packages below storage/internal that others use
//	metrics.go     the metrics of requests, raft and the store
//	db_metrics.go  the metrics of the databases and their sizes, sampled at each scrape
//
// The start, damage and repair:
//
//	guarded.go     connects the running member to storage/internal/guard
//	repair.go      what operators learn and permit about repairs and faulty set-ups
//	join.go        describes the cluster to a starting member, admits or replaces one, and connects one that has joined
//	force.go       --force-new-cluster
//	raise.go       revisionRaise: raises the revision after a restore, or another loss of writes
//	readiness.go   readiness: when a starting member can serve
//	publisher.go   publisher: stores a starting member's name, client URLs and path in the member list
//	conversion.go  what storage/convert needs to make a directory from etcd's, and to give it back
//
// Reads and writes:
//
//	write.go              writePath: Do, which runs one write and waits for it
//	writebatch.go         WriteBatch, which submits writes without blocking
//	held.go               the log line and the metric for writes that a group holds back
//	disks.go              the devices of the data and of the raft log, and their allowances
//	debt.go               what the disks must still write, for the pacer of the sequencer
//	forward.go            sends writes to the sequencer, and holds the answers until the writes are applied here
//	forward_memory.go     the memory for forwarded writes and their answers
//	forward_serve.go      the sequencer's side of forwarded writes
//	progress_timeout.go   extends the timeout of a large delete while the sequencer works
//	restrictions.go       restrictions: stops writes and lease expiry during a CORRUPT alarm or a migration
//	read.go               readPath: Read, RangeStream, ReadIndex, and the revision of a linearizable read
//	read_serializable.go  the revision of a serializable read
//	read_changes.go       past events and previous values, for watches
//	scan.go               long scans of keys or versions, with limited use of the block cache
//	heldreader.go         a reader that keeps the databases open during shutdown
//	progress.go           asks the other members to send progress notifications to their watches
//
// Requests that the parts answer:
//
//	records.go  the tables of cluster data
//	leases.go   renews and describes leases
//	cluster.go  members, leaders, format levels and token keys
//	compact.go  CompactWait and Defragment
//	history.go  the history, purges and the audit log
//	sightings.go the times that a migration has seen
//	backup.go   checkpoints, change sets and snapshot files
//	health.go   health checks and checksums
//	report.go   fetches another member's health report
//
// # Invariants
//
//  1. A data directory belongs to one member of one cluster, until a repair empties it. Only the process that holds
//     its lock may use it.
//  2. A read is answered at one revision. On this member, the groups that the read touches have applied
//     everything up to that revision. A linearizable read sees every write that was acknowledged before the
//     read arrived.
//  3. A forwarded write is answered once this member's closed revision has reached the answer's revision.
//  4. The databases are closed only when no goroutine uses them any more. A goroutine must call Env.Hold to
//     keep them open, unless it is one of the member's background workers (Env.Run). Close does not wait
//     for calls that hang on a failed disk. The directory then stays locked until the process ends (closing.go).
//  5. Open changes no data before it has examined the directory. No raft message reaches a group unless guard.Gate
//     allows it.
//  6. After a linearizable call, such as one for records or for a lease, Revision is at least the revision of every write
//     that was acknowledged before the call. Lease renewals and the member list are exempt.
//
// All methods of a Member may be called concurrently. A WriteBatch, a Checkpoint and a DataDir are not safe
// for concurrent use.
package member
