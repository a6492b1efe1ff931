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
//  1. A revision is handed out once in an epoch, and is greater than the one before.
//  2. During this member's epoch, Present is the greatest revision that a group has applied here.
//     Otherwise it is the greatest that this member has returned or seen. It never decreases.
//  3. Every change with a revision up to Closed is applied here, in all groups, and no further one
//     will appear. Closed never decreases.
//  4. Events are published once, in revision order, in whole revisions, and only up to Closed. If
//     some cannot be published, Sink.Restored is called.
//
// All methods may be called concurrently. A callback runs on the goroutine whose call caused it,
// and must not block. No lock is held during a callback, except that calls of the Sink are serialized.
package revline
