// Package sequencer lets a member take over as the sequencer, and runs the transactions that span several groups.
//
// Such a transaction takes two steps. First, one entry in core's log, the decision, commits the whole transaction. Then
// each affected group applies its part. When all have done so, the decision is called complete.
//
// To take over, a member writes a fence to each group's log, so that the group drops any further entries from earlier
// sequencers. If the previous sequencer left a transaction half done, the new one finishes it. Sections 3, 5 and 6 of
// docs/protocol.md explain why this is safe.
//
// The package only coordinates: storage/evaluate evaluates the requests, and storage/group writes the log. This package
// has no long-lived goroutine. The groups call it from their event loops, and those calls never block.
//
// Some functions work on the data of a stopped member: [FindAbandoned] for --force-new-cluster, and [LastDecision] and
// those of replay.go for storage/inspect.
//
// # Files
//
//	sequencer.go  taking over, ending an epoch, and preparing linearizable reads
//	round.go      multi-group requests: queuing, evaluating and committing them in batches
//	decision.go   the encoding of a decision's effects, and LastDecision
//	pause.go      pausing all groups, so that another member can take over
//	abandoned.go  the search for entries that were never committed (FindAbandoned)
//	replay.go     finishing decisions in salvaged data
//	metrics.go    metrics
//
// # Invariants
//
//  1. A sequencer assigns revisions only while all groups are in its epoch, and after all decisions of earlier
//     sequencers are complete.
//  2. At most one decision is incomplete at a time.
//  3. Each request gets one answer. group.ErrLeaderChanged and context errors mean that the outcome is unknown.
//     group.ErrNotSequencer, group.ErrTooManyRequests and evaluation errors mean that the request has no effect.
package sequencer
