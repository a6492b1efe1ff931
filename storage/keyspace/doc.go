// Package keyspace presents the states of all groups as one key space: reads, events and checksums over any keys,
// whichever groups own them. storage/route determines which group owns a key, and storage/mvcc keeps the state of each
// group.
//
// The caller of a [Space] chooses the revision of each read. This member must have fully applied that revision in all
// groups that the read touches. There are two sources of such a revision:
//
//   - the member's closed revision, up to which it has applied the changes of all groups
//   - a revision given by the sequencer (docs/protocol.md, 5)
//
// The evaluation of a request may also read a group's newest state, but only while no other request can change that
// group (see group.Group.Hold).
//
// # Invariants
//
//  1. The result of a read does not depend on which groups own its keys. A single store with the rows
//     of all groups would give the same result.
//  2. A compaction takes effect in all groups at once: after any caller has seen that a revision is
//     compacted, no group accepts a read at it. To ensure this, every read at a revision checks
//     Space.Compacted, which is raised before any store is compacted.
//  3. An accepted read finds every row that it needs, because the store checks the compacted revision
//     again after it has opened its read view.
//
// All methods may be called concurrently.
package keyspace
