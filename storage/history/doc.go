// Package history keeps the versions of keys that compactions free, up to an age and a size that the
// operator sets. So old versions can be shown and restored after etcd's clients can no longer read
// them.
//
// It is a Pebble database of its own beside the member's state. etcd's clients do not depend on it:
// if it fails, or its disk is full, the member continues without it.
//
// A write costs nothing here. The state has each version until a compaction frees it. The scrub that
// deletes it first passes it to the history (keeper.go), in the background. Scrubs read many versions
// at once in key order, which is also the order here. So versions go from table to table, and none
// waits in memory.
//
// storage/member joins the history with the state, which has the newer versions.
//
// # Layout
//
// Keys end as those of the engine do; versions are written as @main.sub.
//
//	key                                     value
//	'c' group (2)  from (8)                 coverage.go
//	'd' class                               8 bytes: milliseconds since 1970
//	'j' group (2)  from (8)                 obsolete
//	's' slot (4)  resource @to.group        see Usage: varints
//	'v' slot (4)  user key @main.sub        the version, as storage/mvcc has it in 'k'
//
// A slot is ten minutes, so expiry drops whole tables. Only a slot that takes a large part of the size
// limit is cut (cut.go). A version is in the slot in which it was replaced, and a tombstone in the slot
// in which it was made. 'd' has the time up to which versions may be missing (trim.go). The layout is a
// file format, and should not be changed.
//
// # Invariants
//
//  1. If a key has a history, each of its versions is durable here before a scrub deletes it.
//     Otherwise the coverage lacks the revision that replaced it.
//  2. A version that was current at or after Since is here or in the state.
//  3. A version that is passed again is the same row.
//  4. Only scrubs wait for the history, and only while it writes or trims.
//
// A Store may be used concurrently. A keeper is for its group's scrubs.
package history
