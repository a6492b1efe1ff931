// Package autocompact compacts the store periodically, as etcd does with --auto-compaction-mode and
// --auto-compaction-retention. The leader compacts to the revision of some time ago, or to a fixed
// number of revisions below the newest. storage/mvcc carries out the compaction.
//
// Run calls the functions of its Config on its own goroutine, one at a time. Two calls of Run share
// no state.
package autocompact
