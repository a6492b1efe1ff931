// Package history keeps the versions of keys that compactions free, up to an age and a size that the
// operator sets. So old versions can be shown and restored after etcd's clients can no longer read
// them.
//
// It is a Pebble database of its own beside the member's state. etcd's clients do not depend on it:
// if it fails, or its disk is full, the member continues without it.
//
// A write costs nothing here. The state has each version until a compaction frees it; the scrub that is
// about to delete it brings it (keeper.go), in the background. It reads many together, in the order of
// their keys, in which they lie there and here. So they go from one table to the other, and none
// waits in memory.
//
// storage/member joins the history with the state, which has what is newer.
//
// # Layout
//
// Keys end as those of the engine do; versions are written as @main.sub.
//
//	key                                     value
//	'c' group (2)  from (8)                 coverage.go
//	'd' class                               8 bytes: milliseconds since 1970
//	'j' group (2)  from (8)                 of earlier builds
//	's' slot (4)  resource @to.group        see Usage: varints
//	'v' slot (4)  user key @main.sub        the version, as storage/mvcc has it in 'k'
//
// A slot is ten minutes: to forget the oldest is to drop whole tables. Only a slot that has much of what there
// may be at all is cut (cut.go). A version is in the
// slot in which it was replaced, a deletion in that in which it was made. 'd' says up to when versions may
// be missing (trim.go). The layout is a file format, and should not be changed.
//
// # Invariants
//
//  1. A version that a scrub deletes, and whose key's history is kept, is in the history
//     before, durably; or the coverage does not have the revision that has replaced it.
//  2. What was current at a time that Since allows is in the history or in the state.
//  3. What comes again is the same rows.
//  4. Nobody waits for the history but scrubs, and these for no longer than it takes to
//     write it, and to forget what there may not be.
//
// A Store may be used concurrently, a keeper is for its group's scrubs.
package history
