// Package autocompact compacts the store periodically, as etcd does with --auto-compaction-mode and
// --auto-compaction-retention. Only the leader starts a compaction, and storage/mvcc carries it out. The compaction
// keeps either the revisions of a recent period, or a fixed number of revisions.
//
// Run calls the functions of its Config on its own goroutine, one at a time. Two calls of Run share no state.
package autocompact
