// Package inspect reads the data directory of a stopped member: the state of its groups, the keys
// at a revision, and all versions of a key. It also checks the directory for damage. The commands
// "verify", "salvage", "dump", "history" and "groups" use this package.
//
// # Files
//
//	dir.go              Dir: opening and closing; the member's identity, and the list of members
//	group.go            Group: the summary of a group's state and log; incomplete multi-group changes
//	keys.go             the keys at a revision (Keys), and the versions of one key (History)
//	versionwindow.go    sorts versions for History, in bounded memory
//	logs.go             opens the raft logs, which are in files or in a database
//	verify.go           the checks for damage, and the advice to the operator
//	salvage.go          Salvage, which turns a damaged directory into a snapshot
//	salvage_inplace.go  SalvageInPlace, which replaces a damaged store with what can be read from it
//
// # Invariants
//
//  1. Only [SalvageInPlace] changes the directory: it replaces the store. Otherwise only the times of the empty
//     lock files change. The databases are opened read-only, on a file system that refuses writes.
//  2. The directory is locked while it is open. No member can start in it, and Open refuses the
//     directory of a running member.
//  3. Memory holds only a few rows, the block caches, the location of each raft log entry, and the
//     part of the write-ahead logs that has not been flushed to tables.
//     [Dir.History] also holds up to Config.HistoryBytes of values.
//
// The package shows the state as it is stored, without replaying the raft log. After a crash some log entries may be
// missing from the state ([Group.Unapplied]). Even after a clean stop, a multi-group change may be applied in some
// groups but not in others ([Dir.IncompleteGroups]).
//
// A Dir is not safe for concurrent use.
package inspect
