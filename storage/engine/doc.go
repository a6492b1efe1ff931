// Package engine opens Pebble, the log-structured merge tree that holds a member's state, history and audit log. The
// package chooses Pebble's options, key order and format version, and logs Pebble's events. No other package imports
// Pebble. Callers use most of Pebble's types through aliases. [DB] is a wrapper with only the methods that callers
// need.
//
// The package does not interpret keys: see storage/mvcc, storage/history and storage/auditlog. The raft logs are plain
// files (storage/raftlog). Older releases kept them in Pebble, and storage/internal/logstore moves them.
//
// A DB, a Cache and a Collector may be used concurrently. A Batch, an Iterator and a TableWriter are for one goroutine
// at a time. The callbacks in Config may run on Pebble's background goroutines, or on a goroutine that called the
// database.
//
// [Task] explains how a caller survives a failed database. Each workaround for a fault of Pebble names a test in the
// package pebblefaults, which fails once Pebble has mended the fault.
//
// # Files
//
//	engine.go       Open, its Config, Pebble's options, and aliases for Pebble's types
//	db.go           the methods of an open database
//	key.go          layout and order of keys with version suffixes
//	view.go         long-lived iterators that pin no memtables
//	writable.go     the check that precedes a flush for a reader
//	heldfs.go       the file system that keeps deleted files readable
//	pooledfs.go     the file system that bounds the descriptors for reads
//	pooled_file.go  its files, which have a descriptor only at times
//	checkpoint.go   copies of a database, made with hard links
//	table.go        the format of tables, and the TableWriter
//	replace.go      atomic replacement of a key range with new tables
//	rewrite.go      removal of the bytes of deleted rows from the disk
//	deletions.go    waiting until obsolete files are deleted
//	readonly.go     read-only databases and file systems, and the check of all LSM levels
//	cache.go        the adaptive block cache
//	memtables.go    the bytes in the memtables, and the return of their memory
//	debt.go         what flushes and LSM compactions must still write
//	scheduler.go    the number of LSM compactions that run at once
//	memory_*.go     release of freed memory to the operating system
//
//	events.go       handling of Pebble's events and log messages
//	stalls.go       counters of write stalls and slow disk operations
//	collector.go    the Collector of metrics for Prometheus
//
//	gatedfs.go  GatedFS, which asks before each change of a directory
//	fs.go           the file system interface, free space, directory syncs, and file systems for tests
//	durable.go      replacing and removing a small file durably
//	ephemeralfs.go  the file system that encrypts temporary files with keys in memory
//	unnamedfs.go    the file system whose files a killed process leaves empty
//	unnamed_linux.go  files without a name; unnamed_other.go has none
//	tablefs.go      buffered writes to tables and blob files
//	writeback.go    the portions in which those files reach the disk
//	logfs.go        preallocation of write-ahead logs
//	fallocate_*.go  the system call for preallocation
//	markerfs.go     directory syncs around changes of Pebble's marker files
//	manifest.go     decoding and shortening of a long manifest
//	manifestfs.go   the file system that gives Pebble the shortened manifest during Open
//
//	failstop.go     stopping a database after a fatal disk error
//	badread.go      detection of bad disk reads that Pebble would overlook
//	task.go         the Task, the boundary between a caller and a database that may fail
//	breaker.go      tasks of a writable database that the process can outlive
//	guard.go        tasks of a read-only database
//	damage.go       recognition of a damaged database
//	checkedfs.go    the file system that reports every failed read of a table or blob file
//	checkfile.go    verification of all checksums in one such file
//	inventory.go    the files that the manifest lists, and the check of all of them
//	uncached_*.go   reads that bypass the page cache
//	salvage*.go     reading what is left of a damaged database, and of its manifests
//	note.go         the Note, a small file that is overwritten in place
package engine
