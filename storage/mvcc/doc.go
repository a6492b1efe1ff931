// Package mvcc keeps one group's state in Pebble: every version of every key since the last
// compaction (see step [7] in gateway/doc.go).
//
// It applies committed effects, serves reads at any revision that is not compacted, and deletes compacted
// versions in the background. This deletion is called scrubbing. storage/evaluate decides whether a request changes
// the state, and at which revision. storage/keyspace joins the states of all groups.
//
// # Files
//
//	store.go            the Store: its opening, its current and compacted revisions, and the member list
//	revision.go         Revision, and the checks that a revision can be read
//	span.go             Span, a range of user keys
//	groupset.go         GroupSet, a set of group IDs
//	groupid.go          GroupID, and the encoding of Pebble keys
//	head.go             Head, the metadata of a version, and the encoding of a version's row
//	head_row.go         the copy of a key's metadata that spares reading a large value
//	meta.go             metadata rows: applied position, closed revision, raft configuration, last decision
//	metrics.go          counters of activity, the size for the quota, and the size on disk
//
//	effects.go          encoding of effects, the payload of a log entry
//	batch.go            the Batch, which applies effects and sets metadata, and its Outcome
//	staged.go           storage of the pieces of an entry that is not complete yet
//	long_entry.go       application of one long entry in several Pebble batches
//	lease.go            leases, and the keys and groups that use them
//	records.go          tables of cluster data, such as users and alarms
//	times.go            the times at which revisions were made
//	absences.go         the periods in which a copy's timestamps are not those times
//	bulk.go             bulk deletes: their rows, and how reads hide their keys
//	bulk_count.go       counting and recounting of the keys that a bulk delete selects
//	bulk_tombstones.go  deferred writing of a bulk delete's tombstones
//
//	get.go              reads of one key at a revision
//	scan.go             reads of a range of keys at a revision
//	scan_merge.go       reads of a range in which the keys of several stores interleave
//	scan_gaps.go        how a scan jumps over gaps, and finds new ones
//	gaps.go             the cache of key ranges that hold only the rows of deleted keys
//	gap_list.go         a sorted list of such gaps
//	count.go            cached key counts for paged lists
//	count_running.go    key counts of large spans, kept current as changes are applied
//	changes.go          events in revision order, and the check that a change was applied
//	walk.go             the iterator over the revision indexes of one or more stores
//	summary.go          summaries of the revision index, with which a walk skips the changes of other keys
//	versions.go         Version, and reads of all stored versions of a key or span
//	hash.go             etcd's HashKV
//	hash_window.go      the checksum of many versions, which are read in key order
//	hash_tail.go        HashKV at the compacted revision, from a checksum saved before the scrub
//	hash_journal.go     checksums of recent changes, from which that checksum is put together
//
//	scrub.go            deletion of compacted versions
//	scrub_lookup.go     the search for the versions that a scrub deletes, on several goroutines
//	scrublong.go        the scrub of a revision that is too large for one batch
//	scrub_keeper.go     handover of compacted versions to the history
//
//	export.go           sending of a raft snapshot: all rows, in chunks
//	ingest.go           receipt of a raft snapshot, which replaces all rows
//	view.go             the View, from which etcd's snapshot files are written
//	view_readahead.go   batched reading of a View's versions
//	raise.go            the revision at which a store continues after a loss of writes
//	restore.go          import of etcd's snapshot files
//	restore_filters.go  the keys of such an import that may have a head row, or may have left their lease
//	delta.go            the versions between two revisions, for incremental backups
//	backup_adopter.go   restore of a full backup's checkpoint
//	backup_replay.go    restore of incremental backups on top of a full backup
//	rebuild.go          a consistent state from the readable rows of a damaged one
//	invariants.go       assertions on the rows of each batch
//	verifier.go         checks of all rows against the invariants
//
// # Layout
//
// Every Pebble key begins with the group's ID (2 bytes) and the letter of one of the tables below (1 byte). The
// engine's version suffix is shown here as @main.sub (storage/engine/key.go).
//
//	table        key                       value
//	'k' data     user key @main.sub        create revision, version, lease ID, value; empty for a tombstone
//	'k' head     user key                  main, sub, create revision, version, lease ID (head_row.go)
//	'r' revs     main (8 bytes), sub (4)   user key
//	'l' lease    lease id (8)              granted TTL, remaining TTL
//	'j' join     lease id (8), group (2)   empty; the group is allowed to attach keys to the lease
//	'a' attach   lease id (8), user key    empty; the key is attached to the lease
//	'c' member   member id (8)             see identity.Info; empty if it was removed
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
//  2. An 'r' row and its data row are written and deleted together. The rows for a bulk delete are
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
