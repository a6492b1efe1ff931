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
// # Files
//
// A Member is built from structs called parts. Each part has its own data and locks, and pointers to the other parts
// that it needs. If a description below begins with a name and a colon, the file declares that part. Most exported
// methods of Member are next to the part that does the work.
//
// The member as a whole:
//
//	member.go                Member, and newMember, which wires the parts together
//	config.go                Config and its defaults
//	env.go                   env: the workers, failure state and timeouts that all parts share
//	open.go                  Open, and the steps that start the groups and the workers
//	closing.go               Close, and the cleanup after a failed Open
//	observer.go              passes the events of the groups, the revision line and the sequencer to the parts
//	status.go                getters for leader, term, revisions and sizes
//	task.go                  a goroutine that protects its caller from a failed disk
//
// The start, damage and repair. The packages below storage/internal decide, and do most of the work:
//
//	exported.go              the names of those packages that others use
//	guarded.go               connects the running member to storage/internal/guard
//	join.go                  describes the cluster to a starting member; connects a member that has joined
//	force.go                 --force-new-cluster
//	readiness.go             readiness: when a starting member can serve
//	publisher.go             publisher: stores a starting member's name, client URLs and path in the member list
//	reconfig_replace.go      gives a member without usable data a new place in the cluster
//	conversion.go            what storage/convert needs to make a directory from etcd's, and to give it back
//
// The databases:
//
//	backend.go               backend: opens and flushes the state; queries over all replicas
//	backend_copy.go          hard-linked copies of the state, for long scans and checkpoints
//	replica.go               one group's replica, with its log and its store
//	logs.go                  opens the raft logs, and moves them from Pebble to files
//	truncator.go             truncator: truncates the raft logs
//	blockcache.go            adapts the size of Pebble's block cache
//
// Requests:
//
//	write.go                 writePath: Do, which runs one write and waits for it
//	writebatch.go            WriteBatch, which submits writes without blocking
//	forward.go               sends writes to the sequencer, and holds the answers until the writes are applied here
//	forward_memory.go        the memory for the answers to forwarded writes, on both sides
//	forward_serve.go         the sequencer's side of forwarded writes
//	progress_timeout.go      extends the timeout of a large delete while the sequencer works
//	read.go                  readPath: Read, RangeStream, ReadIndex, and the revision of a linearizable read
//	read_point.go            the call to the sequencer before a linearizable read, and its handler
//	read_serializable.go     the revision of a serializable read
//	read_changes.go          past events and previous values, for watches
//	scan.go                  long scans of keys or versions, with limited use of the block cache
//	heldreader.go            a reader that keeps the databases open during shutdown
//	records.go               records: reads, caches and writes the tables of cluster data
//	tableversion.go          the check that a table version is current, and its encoding
//	restrictions.go          restrictions: stops writes and lease expiry during a CORRUPT alarm or a migration
//	leases.go                leases: tracks granted and revoked leases, and their groups
//	leasekeeper.go           leaseKeeper: renews, describes and expires leases
//
// Traffic between members:
//
//	network.go               network: which members are reachable
//	protocol.go              the numbers of methods and errors
//	handler.go               passes the messages and calls of other members to the parts
//	sequencerlink.go         sequencerLink: calls to the sequencer, wherever it is
//	rafttransport.go         raftTransport: sends ordinary raft messages
//	longmessages.go          sends and receives oversized raft messages
//	raftsnapshots.go         sends and receives raft snapshots
//	laggards.go              the followers for which the log is kept after a raft snapshot
//	promises.go              promises: sends the closed revision to the others; how far this member lags
//	progress.go              asks the other members to send progress notifications to their watches
//	clocks.go                clocks: the other members' times
//	tokenkeys.go             tokenKeys: the keys that sign users' tokens
//
// Members and leaders:
//
//	membership.go            membership: the list of members and its encodings
//	removed.go               reloads that list, and decides when to refuse a removed member
//	reconfig.go              reconfig: adds, updates, promotes and removes members, in all groups
//	reconfig_checks.go       whether a membership change is valid and keeps a quorum
//	reconfig_learners.go     whether a learner can be promoted
//	headrows.go              the start of head rows and running counts at format level 7
//	formats.go               formats: raises the format level to the newest that all members can read
//	leaderplacer.go          leaderPlacer: places each group's leadership; reacts to lost leaders and a stalled disk
//	handover.go              handover: picks a successor and transfers leadership, at shutdown or on request
//	handover_eligibility.go  whether another member can become the sequencer, and would do better
//
// Old versions and backups:
//
//	compactions.go           compactions: puts committed compactions into effect
//	scrubber.go              scrubber: deletes compacted versions
//	tombstones.go            tombstoneWriter: finishes bulk deletes
//	history.go               keyHistory: opens and removes the history, and reports its size
//	history_read.go          Versions, which reads from both the state and the history
//	history_window.go        one page of the result of Versions
//	history_time.go          converts between times and revisions
//	history_planes.go        finds and measures the control planes
//	history_purge.go         starts a purge, and reports each member's progress
//	purger.go                purger: erases old values from this member's files
//	history_extent.go        how far back the history is complete
//	audit.go                 opens the audit log, and shares it with the other members
//	backup.go                backups: creates checkpoints, and limits their number
//	checkpoint.go            Checkpoint, the files of a full backup
//	backup_changes.go        change sets, and the marks from which they continue
//	backup_leases.go         the journal of lease changes for change sets
//	snapshot.go              writes etcd's snapshot file
//
// Monitoring:
//
//	health.go                health: checks the groups, the closed revision and the disk
//	pauses.go                pauseDetector: detects that the process was suspended
//	report.go                fetches another member's health report
//	hasher.go                hasher: checksums of this member
//	comparer.go              comparer: compares the members' checksums
//	comparer_live.go         compares only live keys, for members that have compacted at different revisions
//	metrics.go               the metrics of requests, raft and the store
//	db_metrics.go            the metrics of the databases and their sizes, sampled at each scrape
//	history_metrics.go       the metrics of the history
//
// # Invariants
//
//  1. A data directory belongs to one member of one cluster, until a repair empties it. Only the process that holds
//     its lock may use it.
//  2. A log is truncated only up to the last entry that the state has on disk. A periodic check flushes the state
//     when Config.SnapshotCount entries are waiting to be truncated. For slow followers, the log keeps
//     Config.CatchUpEntries extra entries, unless they take too much disk space.
//  3. A read is answered at one revision. On this member, the groups that the read touches have applied
//     everything up to that revision. A linearizable read sees every write that was acknowledged before the
//     read arrived.
//  4. A forwarded write is answered once this member's closed revision has reached the answer's revision.
//  5. A compaction takes effect in all groups at once, when its revision is closed and published to the watchers. The
//     member stops serving the old versions before they are deleted.
//  6. Only the sequencer changes the members of a running cluster, one change at a time. It answers the request once
//     all groups have made the change. A member makes a removal durable in its own state before it refuses
//     connections from the removed member.
//  7. The databases are closed only when no goroutine uses them any more. A goroutine must call env.hold to
//     keep them open, unless it is one of the member's background workers (env.workers). Close does not wait
//     for calls that hang on a failed disk. The directory then stays locked until the process ends (closing.go).
//  8. Open changes no data before it has examined the directory. No raft message reaches a group unless guard.Gate
//     allows it.
//
// All methods of a Member may be called concurrently. A WriteBatch, a Checkpoint and a DataDir are not safe
// for concurrent use.
package member
