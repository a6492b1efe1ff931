// Package group runs one raft group (see [4] in gateway/doc.go). It orders and evaluates requests,
// logs their effects, and applies committed entries. Only this package runs raft.
// storage/raftlog owns the files of the logs, and storage/internal/replication carries the messages.
//
// # The life of a write
//
// One member, the sequencer, evaluates the requests of all groups. It leads the core group, but need not lead the
// others. On the sequencer, a write takes these steps:
//
//	caller      DoAsync puts the requests into the inbox
//	group loop  evaluates everything in the inbox into one entry, and proposes it
//	log writer  writes the entries of all groups in one batch, with one sync
//	group loop  learns that the entry is stable; raft commits it
//	applier     applies all committed entries in one batch, publishes the changes, and answers the
//	            callers
//
// If a replica is the only voter, its loop writes the log itself, unless another group's write is
// in progress. It also applies small batches itself. Under light load, this is faster than handing
// over to another goroutine.
//
// Waking the loop costs more than a step of raft. So while the group is steady, the goroutine that brings a message, a
// tick or the end of a write takes the loop's turn. Where comments say "the loop", they include these visitors.
//
// If the sequencer leads the group, it waits for each entry to be synced before it builds the next. Requests that
// arrive meanwhile share the next entry. So batches grow with the load, and an idle member answers after one sync.
// Before a slow sync, the log writer asks all groups for further entries.
//
// If another member leads the group, the sequencer forwards its entries to that member. Up to four entries may be in
// flight.
//
// If the evaluation of a request takes long, the loop keeps ticking raft and handling its messages.
// A very large entry is logged in pieces, so that other groups can log their entries between the pieces.
//
// # Files
//
//	group.go          the Group, its Config, Observer and errors, and the loop that ticks raft
//	ready.go          raft's Ready: what goes to the log, the applier and the peers
//	inbox.go          the queue of the loop's inputs
//	visit.go          other goroutines take the loop's turn, while the group is steady
//	yield.go          raft's ticks and messages during a long evaluation
//	message_check.go  Step, and its checks of messages from other members
//
//	proposal.go       a caller's request: submitting it (Do, DoAsync) and delivering its outcome
//	epoch.go          fencing, beginning and ending an epoch; pausing evaluation (Hold, Release)
//	prefetch.go       lookups of keys outside the loop, while they wait for the disk
//	propose.go        evaluating requests into entries, proposing entries, answering requests that changed nothing
//	inflight.go       the queue of entries that are built but not yet applied
//	fair.go           the order of waiting requests, which is fair between control planes and resources
//	pacer.go          the budget of bytes in flight, which keeps a storm in its group
//	debt.go           the wait for what the disks must still write, and for followers that lag
//	debt_voters.go    the voter whose debt counts
//	debt_flows.go     what each flow has written lately, and its room
//	debt_queue.go     moves the requests with room to the front of the queue
//	allowance.go      the rate of entries at which the disks of a quorum have no queue
//	applier.go        applying committed entries to the state
//
//	entry.go          the kinds of entries, and their encoding
//	compressor.go     compressing and decompressing entries
//	pieces.go         splitting and joining very large entries; the size limits of a request
//	formats.go        format levels, and the timestamp for an entry
//
//	log.go            a group's raft log (raft.Storage): opening, caching, reading and truncating
//	log_restart.go    the log's reset after a snapshot, and the snapshot metadata that it offers raft
//	logwriter.go      the writer that syncs the logs of all groups together
//	gather.go         its pause and last call before a slow sync
//	rowlogs.go        reads the raft logs of older data directories, in Pebble
//	bootstrap.go      the initial state and log of a new replica
//	snapshot.go       offering, receiving and restoring snapshots; the fallback for an unreadable log
//
//	readindex.go      leadership confirmation for reads (ReadIndex)
//	leadership.go     transferring leadership, reporting that a member is down, reading the followers' progress
//	election.go       more time for elections while disks are slow
//	nomination.go     finding a single candidate that can win an election
//	probe.go          repeating large appends without their entries
//	lagging.go        rules for elections and transfers with lagging replicas
//	replicas.go       the list of voters and learners
//	conf.go           proposing, encoding and applying configuration changes
//	forgotten.go      noticing that a replica has forgotten what it acknowledged
//	salvage.go        applying what is left of a damaged log
//	force_sole.go     forcibly reducing a group to one replica; scanning the unapplied entries beforehand
//
//	metrics.go        counters, their accessors, and the Collector
//	trace.go          marking steps in request traces
//	raftlogger.go     raft's log messages, passed to slog
//
// # Invariants
//
// An epoch is one member's time as the sequencer. The first entry of an epoch in each group is called the fence
// (docs/protocol.md, section 3).
//
//  1. An entry's effects are applied to the state that they were evaluated against. Only the sequencer
//     evaluates requests, and only after it has applied its fence in this group. It numbers its entries
//     consecutively. Replicas drop any entry that is out of sequence or belongs to another epoch.
//  2. A caller is answered after this replica has applied the caller's entry. A request that changed nothing
//     has no entry. Its answer waits for two things. The entries that its evaluation saw must be applied. And a quorum
//     must confirm, after the evaluation, that this member is still the sequencer.
//  3. Entries are applied only when they are stable in this replica's log. The log is truncated
//     only up to the last entry that is durable in the state.
//
// If there are other voters, the loop leaves all disk writes to the log writer and the applier.
//
// All methods of a Group may be called concurrently, but Start must be called once, and before
// Stop. The methods of a Log and a LogWriter may be called concurrently too, except for those that
// must be called before the group is opened: Bootstrap, BeginEmpty, OtherReplicas, EachUnapplied and MakeSole.
//
// # Obligations to the raft library
//
// The raft library needs the following guarantees from this package. Each is checked by the tests on its right.
//
//	Votes and entries are on disk before raft replies     TestVoteIsStoredFirst, TestVotesAndAcksAreDurableBeforeSend
//	A candidate's term is on disk before it campaigns     TestTermIsDurableBeforeLeading
//	The term and the commit index survive a crash         TestTermIsKept, TestCommitIndexIsStored
//	A new entry replaces entries at or after its index    TestLogOverwritten, TestLogAtRandom
//	Entries are logged and applied in order               TestAppendsAmongSnapshots, TestAppliedInOrder
//	Entries given to raft are never modified              TestEntriesResultIsNotAliased, TestSentMessagesAreImmutable
//	The term of the last truncated entry is kept          TestLogTruncated
//	An unreadable old entry is reported as truncated      TestUnreadableLog
//	A restart restores the applied index and the voters   TestLogStartChecksAppliedIndex, TestRestartReplays
//	A snapshot's metadata matches its data                TestSnapshotMetadataMismatch
//	Raft learns the outcome of each snapshot              TestSnapshotIsReported
//	Raft learns that a member is gone                     TestUnreachableMemberPausesReplication
//	All replicas accept the same membership changes       TestConfChangeReplayIsDeterministic
//	No change leaves a group without a voter              TestLastVoterCannotBeRemoved
//	A leader steps down if it is cut off or removed       TestIsolatedReplicas, TestRemovedLeaderStepsDown
//	Lost proposals and ReadIndex requests are retried     TestForwardedIsLost, TestLostConfirmation
//	Proposals wait during a leadership transfer           TestRefusedProposal
//	A busy loop does not delay raft's ticks               TestYieldToRaft
//	Raft-internal messages from peers are dropped         TestStep
//	Unanswered messages and entries are bounded           TestInFlightIsBounded, TestInFlightEntryBytesAreBounded
//
// Raft also requires that member IDs are never reused. storage/internal/membership ensures this (checkChange).
package group
