// Package engine opens Pebble, the log-structured merge tree that holds a member's state and its
// history. It chooses Pebble's options, key order and format version, and logs Pebble's events. It
// is the only package that imports Pebble. Callers use Pebble's types through aliases, except for
// [DB], which has only the methods that they need.
//
// The package does not interpret keys: see storage/mvcc and storage/history. The raft logs are plain files
// (storage/raftlog). Older releases kept them in Pebble, and storage/member moves such logs to files.
//
// A DB, a Cache and a Collector may be used concurrently. A Batch, an Iterator and a TableWriter are for one goroutine
// at a time. The callbacks in Config may run on Pebble's background goroutines, or on a goroutine that called the
// database.
//
// # Files
//
//	engine.go                   Open, Pebble's options, and logging of Pebble's events
//	db.go                       the methods of an open database
//	key.go                      layout and order of keys with version suffixes
//	view.go, checkpoint.go      long-lived read views, and checkpoints
//	table.go                    table format, table writer, and replacement of key ranges
//	readonly.go                 read-only databases, and the check of all LSM levels
//	cache.go, memory_*.go       the adaptive block cache, and release of freed memory
//	metrics.go                  Pebble's metrics and write stalls, for Prometheus
//
//	fs.go                       the file system interface, and file systems for tests
//	tablefs.go                  buffered writes to tables and blob files
//	logfs.go, fallocate_*.go    preallocation of write-ahead logs
//	markerfs.go                 directory syncs around changes of Pebble's marker files
//	manifest.go, manifestfs.go  shortening of a long manifest during Open
//	failstop.go                 the stop of a database after a fatal disk error
//	fuse.go, guard.go           conversion of a database's fatal failures into errors
//	damage.go                   recognition of a damaged database
package engine
