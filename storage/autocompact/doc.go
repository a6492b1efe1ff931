// Package autocompact compacts the store periodically, as etcd does with --auto-compaction-mode and
// --auto-compaction-retention. Only the leader starts a compaction, and storage/mvcc carries it out. The compaction
// keeps either the revisions of a recent period, or a fixed number of revisions.
//
// The callbacks in Config are called one at a time, on the goroutine that called Run. Two calls of Run share no state.
package autocompact
