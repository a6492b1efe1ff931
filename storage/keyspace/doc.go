// Package keyspace presents the states of all groups as one key space: reads, events and checksums over any keys,
// whichever groups own them. storage/route determines which group owns a key, and storage/mvcc keeps the state of
// each group.
//
// A [Space] does not choose revisions. It must be read at a revision up to which everything is
// applied here, in all groups that the read touches. That is the member's closed revision, or one
// that the sequencer has named (docs/protocol.md, 5). Evaluation also reads the newest state, but
// only of groups that it holds during the read.
//
// # Invariants
//
//  1. The result of a read does not depend on which groups own its keys. It is the same as from
//     a single store with the rows of all groups.
//  2. A compaction takes effect in all groups at once: Space.Compacted is raised before any store
//     is compacted, and every read checks it before it reads a store. Once a revision is refused, or
//     Compacted has returned a higher one, that revision is refused in every group.
//  3. No row is deleted that an accepted read needs: the store checks the compacted revision again
//     after it has opened its read view.
//
// All methods may be called concurrently.
package keyspace
