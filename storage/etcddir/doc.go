// Package etcddir reads and writes the data directory of etcd 3.5 to 3.7. storage/convert and "snapshot restore" use it.
//
//	member/snap/db      the database (storage/snapshot), which may lack the last writes
//	member/snap/*.snap  raft's snapshots; they hold only the members, which etcd 3.5 reads from there
//	member/wal/*.wal    the raft log, unless --wal-dir is set
//
// # Files
//
//	dir.go           Dir: opens a directory, and tells how far its log is
//	record.go        the records of the log's files
//	log.go           reads the entries that the database lacks
//	replay.go        applies these entries, in memory
//	catchup.go       applies the entries of another member
//	members.go       the members of etcd 3.5
//	replay_txn.go    puts, deletes and transactions
//	replay_auth.go   their permissions
//	create.go        writes a directory
//	seal.go          the file that keeps etcd from starting
//
// # Invariants
//
//  1. A Dir changes no file. etcd cannot start while it is open, and it cannot be opened while etcd runs.
//  2. A replay gives each write the revision that etcd gives it. If the outcome of an entry depends on etcd's version,
//     or if the entry changes members or users, the replay fails.
//
// A Dir is not safe for concurrent use.
package etcddir
