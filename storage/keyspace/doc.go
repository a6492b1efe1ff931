// Package keyspace joins the states of all groups into one key space. Callers can read keys, events and checksums
// without knowing which group owns a key.
//
// Groups apply their logs independently, so one group may be ahead of another. To get a consistent result, the caller
// must read at a revision that every group involved has fully applied on this member. It can use:
//
//   - the member's closed revision
//   - the revision that the sequencer chose for a linearizable read (docs/protocol.md, section 5)
//
// As an exception, the sequencer may read a group's newest state while it blocks all other writes to that group (see
// group.Group.Hold).
//
// # Files
//
//	space.go    Space: finds the stores for a key or a span, and reads from them
//	pending.go  PendingCompactions: the queue of compaction revisions that this member has not reached yet
//
// # Invariants
//
//  1. The result of a read does not depend on which groups own its keys. A single store with the rows
//     of all groups would give the same result.
//  2. A compaction takes effect in all groups at once. All reads check one shared compacted revision,
//     which is raised before any group's store is compacted.
//  3. A read that races with a compaction either fails or returns a complete result. To ensure this, the
//     store checks the compacted revision again after it has opened its read view.
//
// All methods may be called concurrently.
package keyspace
