package peerapi

// The methods that members call on each other. The numbers are part of the protocol between members. See also
// messages.go.
const (
	// MethodDo asks the sequencer to run a write request, and to return the result.
	MethodDo byte = iota + 1
	// MethodPoint asks the sequencer for the revision and the log indexes that a linearizable read must wait for.
	MethodPoint
	// MethodRenew asks the sequencer to renew leases.
	MethodRenew
	// MethodTimeToLive asks the sequencer for a lease's granted and remaining TTL.
	MethodTimeToLive
	// MethodMembers asks the sequencer to change the membership (see [membership.Change]), and to return the member list.
	MethodMembers
	_ // MethodJoin
	// MethodRecords asks the sequencer for the current version of a table of records, such as the auth table.
	MethodRecords
	// MethodLinearizableMembers asks the sequencer for a member list that includes every acknowledged change.
	MethodLinearizableMembers
	// MethodHash asks any member for a checksum of its keys and values.
	MethodHash
	// MethodDoChecked is like MethodDo, but its payload begins with a table version. The write fails if that table has
	// changed.
	MethodDoChecked
	// MethodCaughtUp asks a group's leader whether a learner is in sync.
	MethodCaughtUp
	// MethodFormats asks any member for the newest format level that it can read. If the request carries a level, the
	// member also raises its data directory to that level.
	MethodFormats
	// MethodTime asks any member for the time on its clock.
	MethodTime
	// MethodAppliedIndexes asks any member for the applied index of each of its groups, and the latency of its log.
	MethodAppliedIndexes
	// MethodTokenKeys asks any member for the keys with which it signs auth tokens.
	MethodTokenKeys
	// MethodWorkCounter asks the sequencer how much work it has done. The answer lets the caller distinguish a slow
	// request from a stalled one.
	MethodWorkCounter
	// MethodLeaving tells any member that the caller is stopping.
	MethodLeaving
	// MethodReport asks any member for its health report (see member.Config.Report).
	MethodReport
	// MethodAudit asks any member for the audit events that follow a cursor.
	MethodAudit
	// MethodPurgeProgress asks any member for its PurgeProgress. With a payload, it asks what a new purge would meet.
	MethodPurgeProgress
	// MethodCanRevert asks any member why it could not return to etcd now. The answer is a text, or empty.
	MethodCanRevert
	// MethodDoLimited is like MethodDoChecked, but its payload begins with a limit on the answer's bytes. A write that would
	// exceed the limit fails, and has no effect.
	MethodDoLimited
	// MethodConfirmed wraps a method for which a quorum must confirm the sequencer. It adds the caller's term to the request,
	// and a read point to the reply.
	MethodConfirmed
)

// IsForSequencer reports whether the given peer RPC must be sent to the sequencer. Keep the cases in sync with those in
// serveAsSequencer in storage/member.
func IsForSequencer(method byte) bool {
	switch method {
	case MethodDo, MethodDoChecked, MethodDoLimited, MethodWorkCounter, MethodPoint, MethodRenew, MethodTimeToLive,
		MethodMembers, MethodRecords, MethodLinearizableMembers, MethodReplace, MethodConfirmed:
		return true
	}
	return false
}
