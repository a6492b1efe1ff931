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
// A Member is built from the structs below, called parts. Each part has its own data and locks, and pointers
// to the other parts that it needs. newMember wires them together. Most exported methods of Member are next
// to the part that does the work. The rest are in status.go, scan.go, progress.go and report.go.
//
//	part             task                                           files
//	env              configuration, workers, failure                env.go, config.go
//	backend          data directory, logs, state, replicas          backend*.go, datadir.go, logs.go
//	network          which members are reachable                    network.go
//	sequencerLink    calls to the sequencer, wherever it is         sequencerlink.go, protocol.go
//
//	writePath        runs writes, or forwards them                  writebatch.go, write.go, forward.go
//	readPath         the revision of a read                         read*.go
//	records          tables of cluster data                         records.go, tableversion.go
//	leases           tracks granted and revoked leases              leases.go
//	leaseKeeper      renewal and expiry                             leasekeeper.go
//
//	membership       the list of members                            membership.go, removed.go
//	amnesiaGuard     stops a member that has lost its data          amnesia.go
//	reconfig         adding, promoting and removing members         reconfig*.go
//	formats          the formats that all members read              formats.go
//	leaderPlacer     places each group's leadership                 leaderplacer.go
//	handover         transfers leadership to a successor            handover*.go
//	raftTransport    raft messages and snapshots                    raft*.go, laggards.go, longmessages.go
//	promises         sends the closed revision to the others        promises.go
//	clocks           the other members' times                       clocks.go
//	tokenKeys        keys that sign users' tokens                   tokenkeys.go
//
//	compactions      carries out committed compactions              compactions.go
//	scrubber         deletes what compactions free                  scrubber.go
//	tombstoneWriter  finishes bulk deletes                          tombstones.go
//	truncator        truncates the logs                             truncator.go
//	keyHistory       old versions of keys                           history*.go, audit.go
//	backups          checkpoints, change sets, snapshot files       backup*.go, snapshot.go
//
//	readiness        when a starting member can serve               readiness.go
//	health, pauses   stalls of groups, disk and process             health.go, pauses.go
//	hasher           checksums of this member                       hasher.go
//	comparer         compares the members' checksums                comparer*.go
//
// Member itself opens and closes the parts (open.go, closing.go), and passes them the events of the groups
// (observer.go) and the calls of other members (handler.go). A member gets its identity in bind.go, join.go
// or restore.go.
//
// # Files outside the parts
//
//	member.go, metrics.go, db_metrics.go      the Member type and its metrics
//	identity.go, origin.go                    the IDs of member and cluster, and the cluster's initial state
//	initialcluster.go                         parsing and checks of --initial-cluster and peer URLs
//	versionfile.go, started.go, peersfile.go  the small files of a data directory
//	permissions.go, inspect.go                file modes of a data directory, and its read-only opening
//	force.go                                  --force-new-cluster
//	mirror.go                                 the state of a migration
//	blockcache.go                             the size of Pebble's block cache
//	progress_timeout.go                       timeouts for large deletes
//	heldreader.go, task.go                    safe reads during shutdown; protection from a failed disk
//	notifier.go                               a broadcast to waiting goroutines
//
// # Invariants
//
//  1. A data directory belongs to one member of one cluster forever. Only the process that holds its lock
//     may use it.
//  2. A log is truncated only up to the last entry that the state has on disk. A periodic check flushes the state
//     once Config.SnapshotCount entries are waiting to be truncated. For slow followers, the log keeps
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
//     for calls that hang on a failed disk. They keep the directory locked until the process ends (closing.go).
//
// All methods of a Member may be called concurrently. A WriteBatch, a Checkpoint and a DataDir are not safe
// for concurrent use.
package member
