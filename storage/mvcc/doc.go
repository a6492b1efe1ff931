// Package mvcc keeps one group's state in Pebble: every version of every key since the last
// compaction (see step [7] in gateway/doc.go).
//
// It applies committed effects, serves reads at any revision that is not compacted, and deletes compacted
// versions in the background, which is called scrubbing. storage/evaluate decides whether a request changes the
// state, and at which revision. storage/keyspace joins the states of all groups.
//
// # Files
//
//	store.go, revision.go, metrics.go           the store and its point reads; revisions, spans, counters
//	keys.go, meta.go                            encoding of keys, versions and metadata rows
//	effects.go, batch.go                        encoding of effects, and their application in batches
//	staged.go, long_entry.go                    long entries: staged pieces, and application in several batches
//	lease.go, records.go, times.go              leases, tables of cluster data, and times of revisions
//	bulk.go, bulk_count.go, bulk_tombstones.go  bulk deletes, their key counts, and their deferred tombstones
//
//	scan.go, count.go                           range scans, and cached key counts for paged lists
//	changes.go, walk.go                         changes in revision order, from the revision index
//	versions.go                                 all stored versions of a span, in key order
//	scrub*.go, scrub_keeper.go                  deletion of compacted versions, and their handover to the history
//	hash.go, hash_tail.go                       etcd's HashKV, before and after a compaction
//
//	export.go, ingest.go                        transfer of all rows to a replica far behind
//	view.go, view_readahead.go, restore.go      export and import of versions for etcd's snapshot files
//	delta.go                                    the versions between two revisions, for incremental backups
//	backup_adopt.go, backup_replay.go           restore of a backup: its checkpoint, then later changes
//	verify.go                                   checks of all rows against the invariants
//
// # Layout
//
// Every Pebble key begins with the group's ID (2 bytes) and the letter of one of the tables below (1 byte). The
// engine's version suffix is shown here as @main.sub (storage/engine/key.go).
//
//	table        key                       value
//	'k' data     user key @main.sub        create revision, version, lease ID, value; empty for a tombstone
//	'r' revs     main (8 bytes), sub (4)   user key
//	'l' lease    lease id (8)              granted TTL, remaining TTL
//	'j' join     lease id (8), group (2)   empty; the group is allowed to attach keys to the lease
//	'a' attach   lease id (8), user key    empty; the key is attached to the lease
//	'c' member   member id (8)             see storage/member; empty if it was removed
//	'm' meta     name                      see meta.go
//	'n' record   table, 0x00, name         see records.go
//	's' staged   number (8)                a piece of an incomplete entry
//	't' time     main (8)                  when that revision was made (times.go)
//	'b' bulk     main (8), sub (4)         a bulk delete with unwritten tombstones (bulk.go)
//
// The 'r' table is called the revision index, and the 'a' table the lease index. The layout is part of the file format,
// and should not be changed.
//
// # Invariants
//
//  1. A Pebble batch holds whole raft entries together with the applied index, so a crash leaves the state
//     at some applied index. The exception is a very large entry, which takes several batches, and is applied again
//     after a crash (long_entry.go). The store's revision advances only with the last batch, so a read at a revision
//     never sees part of an entry. Reads without a revision, such as [Store.LeaseKeys], may see a partial entry.
//  2. An 'r' row and its 'k' row are written and deleted together. The rows for a bulk delete are
//     written later; until then readers derive them from the 'b' row (bulk.go).
//  3. Among a key's versions with main <= Compacted, only the newest can be read. The store starts to
//     refuse reads below Compacted before it deletes any row below that revision. A read checks
//     Compacted again after it has opened its Pebble iterator, to detect a concurrent compaction.
//  4. A tombstone at exactly the compacted revision is kept until the next compaction, so that a watch
//     that starts at that revision delivers the deletion, as in etcd.
//  5. A key has an 'a' row if its newest version is attached to a lease. A stale 'a' row remains only
//     while a pending bulk delete covers the key. Readers skip stale rows.
//
// Reads may run concurrently with each other and with a Batch. One goroutine applies batches, and
// one runs Scrub. Any goroutine may call WriteTombstones.
package mvcc
