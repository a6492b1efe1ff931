// Package revline joins the changes of all raft groups into the single sequence of revisions that clients see.
//
// On the sequencer, it assigns a revision to each write, and tracks that revision as "outstanding" until the write is
// applied. On every member, it computes the closed revision, and publishes the events of all groups in revision order.
//
// The diagram of a write in gateway/doc.go labels this package [6]. docs/protocol.md has the protocol, its terms and
// its safety argument.
//
// The package only keeps track of things in memory. storage/sequencer tells it when an epoch begins or ends, and
// storage/group tells it which entries have been applied.
//
// # Files
//
//	line.go        the Line: epochs, handing out revisions, the current and closed revisions, and calls of the Sink
//	merge.go       the queues that hold the groups' events and merge them in revision order
//	promise.go     the sequencer's promises, from which other members learn the closed revision
//	wait.go        checking or waiting until a revision or a read's Point is applied
//	read_index.go  a read index that a call has obtained before its reads
//	metrics.go     metrics
//
// # Invariants
//
//  1. Within an epoch, each revision is handed out once, and is greater than the previous one.
//  2. The current revision ([Line.Current]) is the newest that this member may report to clients. It never
//     decreases. On the sequencer, it is the greatest revision that any group has applied locally. On other
//     members, it rises when the member learns of a newer revision, even one that is not yet applied locally.
//  3. The closed revision ([Line.Closed]) never decreases. This member has applied all changes up to that
//     revision, in all groups. No new change will appear at or below it.
//  4. Events are published once, in revision order, in whole revisions, and only up to the closed revision.
//     Events can be missing, for example after a group is restored from a snapshot. Sink.Restored reports the gap.
//
// All methods may be called concurrently. A callback runs on the goroutine whose call triggers it, and must not block.
// The methods of the [Sink] run under a lock, one at a time. All other callbacks run without locks.
package revline
