// Package engine opens Pebble, the log-structured merge tree that holds a member's state and its
// history. It chooses Pebble's options, key order and format version, and logs Pebble's events. It
// is the only package that imports Pebble. Callers use Pebble's types through aliases, except for
// [DB], which has only the methods that they need.
//
// The package does not interpret keys: see storage/mvcc and storage/history. The raft logs are
// plain files (storage/raftlog). An older data directory has them in Pebble until storage/member moves them.
//
// A DB, a Cache and a Collector may be used concurrently. A Batch, an Iterator and a TableWriter
// are for one goroutine at a time. Pebble calls the functions of Config on its own goroutines and
// on those of its callers.
package engine
