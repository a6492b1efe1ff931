// Package revline tracks the revision line, which is the store's sequence of revisions, on one member.
// While the member is the sequencer, the package hands out revisions. Each revision is outstanding until
// it is applied. On every member the package computes the closed revision, and merges the changes of all
// groups into one stream of events.
//
// The package is step 6 in the diagram of a write in gateway/doc.go. docs/protocol.md has the protocol, its
// terms and its safety argument.
//
// The package writes no log, and depends on neither raft nor evaluation. storage/sequencer begins
// and ends epochs, and storage/group reports what is applied.
//
// # Invariants
//
//  1. Within an epoch, each revision is handed out once, and is greater than the previous one.
//  2. The current revision ([Line.Present]) is the newest that this member may report to clients. It never
//     decreases. On the sequencer, it is the greatest revision that any group has applied locally. On other
//     members, it rises when the member learns of a newer revision, even one that is not yet applied locally.
//  3. The closed revision ([Line.Closed]) never decreases. This member has applied all changes up to that
//     revision, in all groups. No new change will appear at or below it.
//  4. Events are published once, in revision order, in whole revisions, and only up to the closed revision.
//     Events can be missing, for example after a group is restored from a snapshot. Sink.Restored reports the gap.
//
// All methods may be called concurrently. A callback runs on the goroutine whose call caused it,
// and must not block. No lock is held during a callback, except that calls of the Sink are serialized.
package revline
