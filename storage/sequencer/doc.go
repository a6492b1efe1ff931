// Package sequencer begins and ends the epochs in which a member is the sequencer, and coordinates transactions over
// several groups. Such a transaction is committed by a decision, an entry in the core group's log. The decision is
// complete once every group has applied its part.
//
// To begin an epoch, the sequencer writes a fence to each group's log. After the fence, the group drops entries of
// earlier epochs. The sequencer then completes the last decision, if its predecessor did not. Sections 3, 5 and 6 of
// docs/protocol.md describe the protocol and its safety argument.
//
// The package has no long-lived goroutine. It is called by requests and by the groups' loops. A call from a
// loop never blocks. storage/evaluate evaluates the requests, and storage/group writes the log.
//
// Two functions are used while no group runs. [FindAbandoned] examines the logs for --force-new-cluster. [LastDecision]
// serves storage/inspect, which reads the state of a stopped member.
//
// # Invariants
//
//  1. Revisions are handed out only while every group is fenced with the epoch, and every decision
//     of an earlier epoch is complete.
//  2. At most one decision is incomplete.
//  3. Each request gets one answer. After group.ErrLeaderChanged or the context's error, the request may
//     still take effect. After group.ErrNotSequencer, group.ErrTooManyRequests or an evaluation error, it
//     never does.
package sequencer
