// Package migrate moves a running etcd or Pebbledash cluster into another running Pebbledash cluster. The
// destination follows the source until the clients switch over.
//
// The package is a client of both clusters:
//
//  1. It watches all keys of the source, and writes the events to a file (the spool), because the
//     source may compact them before they are needed.
//  2. It takes a snapshot of the source. The destination gets the snapshot's users, and then stores each version of a
//     key at its original revision.
//  3. It sends the spooled events to the destination. It also polls the source for leases, compactions and users, which
//     produce no events.
//  4. At the end it compares the hashes of both clusters ([Finish]).
//
// After a restart, a migration resumes at the destination's revision, with an empty spool. It reuses an already
// downloaded snapshot if possible. If it is far behind (watch.go), or the source has compacted the needed revisions
// (gap.go), it catches up from a new snapshot.
//
// The destination skips changes that it already has. So two processes can safely work on the same migration. For
// example, one can call [Finish] while the other is in [Run].
//
// # Invariants
//
//  1. Nothing is written at the source. Nothing costs it more than a watch that is up to date, a little polling, or a
//     snapshot that is read as fast as it comes. The next section lists the calls.
//  2. The copy changes only while the source continues it (continuity.go).
//  3. The destination admits nobody whom the source is known to refuse (user_copier.go).
//
// # Calls at the source
//
//	call                            when                                  cost in etcd
//	Watch                           always, from at most 5,000            further behind, it would hold the lock of
//	                                revisions or 16 MiB behind            writes for long
//	Range of single keys            twice a second, and after each        a round of heartbeats
//	                                pause of the watch
//	Status, MemberList,             every 5 s; the first two every        no entry of its log
//	LeaseLeases, LeaseTimeToLive    second with authentication
//	AuthStatus                      as often, if etcd's log has other     an entry of its log, which would crash
//	                                new entries                           etcd 3.4
//	Authenticate                    for a new token or watch              an entry of its log
//	UserList, UserGet, RoleList,    at each connection, and each          an entry of its log each
//	RoleGet                         change of users
//	Downgrade, only to validate     at each connection to etcd 3.5        none; it tells the cluster's version
//	Snapshot                        for the first copy, after a long      a read transaction, for which a
//	                                absence, after a change of users      defragmentation waits
//	HashKV                          for a comparison                      a read of all data
//
// # Limits
//
//   - While the source has members of etcd 3.4, users are copied only with a snapshot and by [Finish], which does not
//     notice changes while it runs. A mirror waits until the last such member is upgraded.
//   - The source may be etcd's grpc-proxy. Learners are skipped, so each side needs the URL of a voting member.
//   - HashKV covers all current keys, and all changes after the last compaction. It omits a version from before that
//     compaction if the key has changed since.
//   - After [Finish] each lease begins with its full TTL. A key whose lease does not exist stays in etcd for ever, but
//     expires after an hour at the destination.
//   - A revision must fit into 32 MiB, with up to 4 MiB of earlier ones. Each change counts as its key, its value and 32 bytes.
//
// # Single resources
//
// With Config.OnlyResources the destination may be in use, so the keys get new revisions. Steps 2 and 3 become: compare the
// resource's keys at both clusters, write the differences, and then the spooled changes. [Finish] compares once more. It merges split
// etcds in the same way, after step 4. Invariant 1 also allows reading those keys. Instead of 2 and 3:
//
//   - Only the latest process writes, and none after the end (notes.go).
//   - No key that a client has put at the destination is changed (Move.Checked).
//   - Each key gets a higher revision than it has had at the source.
//
// So a watch that resumes at a revision of the source gets all moved keys again. It misses the deletion of a key that was
// never copied, which is why [Run] should go on until [Finish]. Keys outside the destination's own prefix are moved too, but
// are not in its groups for events, leases and pods.
//
// # Mirrors
//
// A [Mirror] runs steps 1 to 3 inside the destination's process, for "pebbledash mirror". No error ends it, and errors
// make it wait longer. It adds these invariants:
//
//  4. It gives up a readable copy only on request ([Mirror.Reset]).
//  5. The member serves no keys while they are in a state that the source has never had.
//  6. Only a refused connection, or a person, declares the source gone. A promotion raises and compacts the revision
//     before the member serves a client. The mirror then never follows again.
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
//	host.go         what differs between a command and a mirror
//	session.go      what the attempts of one process share
//	retry.go        one attempt, the loop of attempts, and which errors are transient
//	follow.go       the main loop, which copies watched changes and compactions
//	leases.go       following the source's leases
//	progress.go     phases and progress reports
//	cluster.go      the connection to the source or the destination, and simple calls on it
//	version.go      whether the source has members of etcd 3.4
//	identify.go     which store serves at a URL
//	watch.go        the watch of the source, and how far behind it may be
//	spool.go        the watch's queue on disk
//	download.go     the download of a snapshot
//	snapshot.go     its replay; the lock on the work directory
//	pacer.go        the limits on the rate of a replay, and on the use of the disk
//	batch.go        batches of revisions and leases for the destination
//	gap.go          reconstruction of deletions lost to the source's compaction
//	continuity.go   the checks that a source was not restored
//	user_copier.go  following the source's users and alarms
//	users.go        reading them, and the source's refusals
//	sightings.go    tells the destination which times it has seen
//	purges.go       the source's purges, and what a purge at the destination changes
//	finish.go       Finish: the steps that end a migration
//	compare.go      comparison of both clusters' hashes and leases
//	write_guard.go  detection and counting of late client writes at the source
//	status.go       Status and Abort, which try the destination's members until one answers
//	routes.go       the check that the destination's raft groups fit the source's keys
//	space.go        the check for free space at the destination
//
//	resources.go    Run and Finish for single resources
//	mover.go        the writes of one resource, and its leases
//	notes.go        the keys in which the destination notes a move
//	merge.go        the overrides of split etcds
//
//	mirror.go          Mirror: its start and its end
//	mirror_admit.go    the certificates that a mirror admits
//	mirror_dir.go      a mirror's data directory, the file MIRROR, and earlier copies
//	mirror_source.go   the rounds of attempts
//	mirror_host.go     what the attempts ask and tell a mirror
//	mirror_members.go  the source's URLs
//	mirror_status.go   position, lag and errors
//	mirror_problem.go  what is wrong, and what to do, in words
//	mirror_metrics.go  the status as metrics
//	mirror_compare.go  comparisons with the source
//	mirror_reset.go    when a copy is set aside
//	mirror_promote.go  the promotion
//	mirror_rivals.go   the checks that the source is gone, before and after it
//
// In the destination, package migrationsvc accepts or refuses each batch, and storage/evaluate evaluates it as an
// Import request.
package migrate
