// Package revline tracks the store's sequence of revisions, the revision line, on one member (see
// [6] in gateway/doc.go). While the member is the sequencer, the package hands out revisions and
// tracks those that are outstanding (not yet applied). On every member it computes the closed
// revision, and merges the changes of all groups into one stream of events. docs/protocol.md has
// the protocol, its terms and its safety argument.
//
// The package writes no log, and depends on neither raft nor evaluation. storage/sequencer begins
// and ends epochs, and storage/group reports what is applied.
//
// # Invariants
//
//  1. Within an epoch, each revision is handed out once, and is greater than the previous one.
//  2. While this member is the sequencer, Present is the greatest revision that any group has applied
//     here. At other times, Present is the greatest revision that this member has returned or seen.
//     Present never decreases.
//  3. All changes with a revision up to Closed are applied here, in all groups. No new change will
//     appear at or below Closed. Closed never decreases.
//  4. Events are published once, in revision order, in whole revisions, and only up to Closed. If
//     some events cannot be published, Sink.Restored is called.
//
// All methods may be called concurrently. A callback runs on the goroutine whose call caused it,
// and must not block. No lock is held during a callback, except that calls of the Sink are serialized.
package revline
