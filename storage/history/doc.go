// Package history keeps old versions of keys after they are compacted. Its age and size limits are configurable.
// etcd clients cannot read compacted versions, but the history lets operators view and restore them.
//
// The history is a separate Pebble database beside the member's state. etcd clients do not depend on it: if it fails,
// or its disk is full, the member continues without it.
//
// Client writes do not touch the history. The state holds each version until a compaction frees it. A background task,
// the scrub ([mvcc.Store.Scrub]), then copies the version to the history and deletes it from the state. A scrub reads
// many versions at once in key order, which is also the history's order. So the versions are streamed into sstables
// without being buffered.
//
// storage/internal/retention joins the history with the state, which has the newer versions. storage/auditlog keeps the requests
// that show which user made each change.
//
// # Files
//
//	store.go       the Store: its configuration, opening and closing
//	lock.go        the lock for writes to the disk
//	limits.go      which keys are kept, and their age and size limits, by class
//	stated.go      the limits that hold while no flag states others
//	seentime.go    the time that counts towards a retention
//	notes.go       the small files in which those two are stored
//	slot.go        slots, their key ranges, and the list of the slots that hold versions
//	row.go         the kinds of rows, iteration over one kind, and decoding of version rows
//	keeper.go      the keeper, which receives versions from a group's scrubs
//	run.go         writing and ingestion of sstables
//	coverage.go    the intervals of revisions with a complete history
//	starttimes.go  the time at which the history of each class starts
//	read.go        reads of versions
//	trim.go        deletion of whole slots by age or size, and its background loop (Store.Run)
//	join.go        joining of a slot's small tables
//	cut.go         partial deletion of a large slot
//	fair.go        deletion from the control planes that hold the most
//	purge.go       erasure of chosen values from all files
//	usage.go       the size of each resource's history
//	disk.go        the total size on disk, and checks of the free space
//	rescue.go      the steps on a lack of disk space, and deletion that keeps the member running
//	reserve.go     the space that is held back for a trim on a full disk, and that trim
//	inspect.go     read-only opening, and verification of all rows
//
// # Layout
//
// Versions are grouped into ten-minute periods, called slots. A version belongs to the slot in which it was replaced. A
// tombstone belongs to the slot in which it was written. Rows are sorted by slot, so a whole slot is cheap to delete.
// Only a very large slot is deleted in parts (cut.go).
//
// A class is a set of keys with the same age and size limits.
//
// The following layout is part of the file format, and should not be changed.
//
//	key                                     value
//	'c' group (2)  from (8)                 an interval of revisions with a complete history (coverage.go)
//	'c' 0x8000+group (2)  from (8)          an interval that was only sealed, for lack of disk space
//	'd' class                               the time up to which the class was trimmed, in Unix milliseconds (8)
//	'd' prefix of keys                      the same, for the keys of one control plane
//	'j' group (2)  from (8)                 obsolete
//	's' slot (4)  resource @revision.group  size statistics, as varints (see Usage)
//	'v' slot (4)  user key @main.sub        one version of the key, encoded as in storage/mvcc
//
// Parentheses give lengths in bytes. "@a.b" is a key suffix that holds the two numbers a and b.
//
// A scrub works in rounds. Each round writes its own 's' rows. Their key suffix holds the round's last revision and
// the raft group.
//
// # Invariants
//
//  1. A version is durable in the history before a scrub deletes it, unless the history is off for its key. If the
//     copy fails, the loss shows as a gap in the revision intervals that [Store.Covered] returns.
//  2. Apart from such gaps, the history is complete after its start time (see [Store.Since]). Every version that
//     was current at that time or later is in the history or in the state.
//  3. If scrubs pass the same version to the history twice, it might be stored in two slots. A read might thus return
//     it twice.
//  4. Writing, trimming or joining tables can delay a scrub. This also delays a physical Compact request, which waits for
//     the scrub. Reads and writes of etcd clients do not wait for the history.
//  5. A version is deleted only by a limit, or to keep the member running. A missing flag, a stop, a pause and a jump
//     of the clock delete nothing.
//
// # Limitations
//
//   - If the clock is set back, a time in the repeated period selects either occurrence. The history may then begin
//     later than it reports, by up to the length of that period.
//   - After the retention is raised, a time before the old retention may select too late a revision. This happens only
//     if no newer version had expired yet, for example because compactions lag by a day.
//   - A size limit can cost much more than a quarter of the history at once. This happens if one request has deleted
//     that much, if the disk is nearly full, if most keys changed only once in a slot, or if a slot's versions compress
//     very unequally.
//   - Sizes are estimates. When a resource gets its own size limit, its earlier versions share files with other
//     resources. Until they expire they can count as larger than they are, and so be deleted early.
//   - The bytes of a deleted version can stay in a file until the file's other versions expire. This happens after one
//     resource's retention is shortened, and at the size limit. A purge erases them.
//
// A Store may be used concurrently. Each group has its own [mvcc.Keeper], which only that group's scrubs may use.
// Several groups may scrub at once.
package history
