// Package history keeps old versions of keys after they are compacted, up to an age and a size that the operator sets.
// These versions can thus be shown and restored after etcd clients can no longer read them.
//
// The history is a separate Pebble database beside the member's state. etcd clients do not depend on it: if it fails,
// or its disk is full, the member continues without it.
//
// Client writes do not touch the history. The state holds each version until a compaction frees it. A background task,
// the scrub ([mvcc.Store.Scrub]), then copies the version to the history and deletes it from the state. A scrub reads
// many versions at once in key order, which is also the history's order. So the versions are streamed into new tables
// without being buffered.
//
// storage/member joins the history with the state, which has the newer versions. storage/auditlog keeps the requests
// that show which user made each change.
//
// # Files
//
//	store.go     the Store, its opening, and its background loop
//	limits.go    age and size limits, by class of keys
//	row.go       slots, and the encoding of version rows
//	keeper.go    receipt of versions from a group's scrubs
//	run.go       writing and ingestion of new tables
//	coverage.go  the intervals of revisions with a complete history
//	read.go      reads of versions, and the start of a key's history
//	trim.go      deletion of whole slots, by age or size
//	cut.go       partial deletion of a large slot
//	usage.go     the size of each resource's history
//	inspect.go   read-only opening, and verification of all rows
//
// # Layout
//
// Keys have the engine's version suffix, written here as @main.sub.
//
//	key                                     value
//	'c' group (2)  from (8)                 coverage.go
//	'd' class                               8 bytes: milliseconds since 1970
//	'j' group (2)  from (8)                 obsolete
//	's' slot (4)  resource @to.group        see Usage: varints
//	'v' slot (4)  user key @main.sub        the version, as storage/mvcc has it in 'k'
//
// A slot is a period of ten minutes. A version belongs to the slot in which it was replaced. A tombstone belongs to the
// slot in which it was written. Rows are sorted by slot, so expiry drops whole tables. A slot is deleted as a whole,
// unless it takes up a large share of the size limit (cut.go).
//
// A class is a set of keys with the same limits. Its versions may be missing up to the time in its 'd' row (trim.go).
// An 's' row counts what one round of a scrub has added. The row's suffix holds the round's last revision and the
// group, in place of main and sub. The layout is part of the file format, and should not be changed.
//
// # Invariants
//
//  1. A version is durable in the history before a scrub deletes it, unless the history is off for its key. If the
//     history fails to store a version, Store.Covered omits the revision that replaced it.
//  2. Let t be the time that Store.Since returns. Every version that was current at t or later is in the
//     history or in the state, unless Store.Covered omits the revision that replaced it.
//  3. If scrubs pass the same version to the history twice, it may be stored in two slots. A read may thus return
//     it twice.
//  4. Only scrubs wait for the history, and only while the history writes or trims.
//
// A Store may be used concurrently. Each group has its own [mvcc.Keeper], which only that group's scrubs may use.
package history
