package member

import (
	"errors"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// The methods that members call on each other. The numbers are part of the protocol between members. See also
// package peerapi.
const (
	// methodDo asks the sequencer to run a write request, and to return the result.
	methodDo byte = iota + 1
	// methodPoint asks the sequencer for the revision and the log indexes that a linearizable read must wait for.
	methodPoint
	// methodRenew asks the sequencer to renew leases. An older release renews only the first one.
	methodRenew
	// methodTimeToLive asks the sequencer for a lease's granted and remaining TTL.
	methodTimeToLive
	// methodMembers asks the sequencer to change the membership (see [memberChange]), and to return the member list.
	methodMembers
	_ // peerapi.MethodJoin
	// methodRecords asks the sequencer for the current version of a table of records, such as the auth table.
	methodRecords
	// methodLinearizableMembers asks the sequencer for a member list that includes every acknowledged change.
	methodLinearizableMembers
	// methodHash asks any member for a checksum of its keys and values.
	methodHash
	// methodDoChecked is like methodDo, but its payload begins with a table version. The write fails if that table has
	// changed.
	methodDoChecked
	// methodCaughtUp asks a group's leader whether a learner is in sync.
	methodCaughtUp
	// methodFormats asks any member for the newest format level that it can read. If the request carries a level, the
	// member also raises its data directory to that level.
	methodFormats
	// methodTime asks any member for the time on its clock.
	methodTime
	// methodAppliedIndexes asks any member for the applied index of each of its groups, and the latency of its log.
	methodAppliedIndexes
	// methodTokenKeys asks any member for the keys with which it signs auth tokens.
	methodTokenKeys
	// methodWorkCounter asks the sequencer how much work it has done. The answer lets the caller distinguish a slow
	// request from a stalled one.
	methodWorkCounter
	// methodLeaving tells any member that the caller is stopping.
	methodLeaving
	// methodReport asks any member for its health report (see Config.Report).
	methodReport
	// methodAudit asks any member for the audit events that follow a cursor.
	methodAudit
	// methodPurgeProgress asks any member for its PurgeProgress.
	methodPurgeProgress
)

// isForSequencer reports whether the given peer RPC must be sent to the sequencer. Keep the cases in sync with those in
// [handler.serveAsSequencer].
func isForSequencer(method byte) bool {
	switch method {
	case methodDo, methodDoChecked, methodWorkCounter, methodPoint, methodRenew, methodTimeToLive,
		methodMembers, methodRecords, methodLinearizableMembers, peerapi.MethodReplace:
		return true
	}
	return false
}

// remoteErrors holds the errors that members exchange, by code. An error that is not listed is sent as code 0 with its
// message. The codes are part of the protocol between members.
var remoteErrors = map[byte]error{
	1: group.ErrNotSequencer, 2: group.ErrLeaderChanged, 3: group.ErrNoLeader, 4: group.ErrTimeout,
	5: group.ErrTooManyRequests, 6: group.ErrStopped, 7: group.ErrTooLarge, 8: group.ErrTooLargeUntilUpgrade,
	9:  evaluate.ErrAnswerTooLong,
	10: mvcc.ErrCompacted, 11: mvcc.ErrFutureRevision,
	20: evaluate.ErrKeyNotFound, 21: evaluate.ErrInternal, 22: evaluate.ErrRecordsChanged,
	23: evaluate.ErrMirroring, 24: evaluate.ErrNotMirroring, 25: evaluate.ErrMirrorGap,
	30: lease.ErrNotFound, 31: lease.ErrExists, 32: lease.ErrTTLTooLarge, 33: lease.ErrNotPrimary,
	40: ErrMemberNotFound, peerapi.CodeMemberExists: ErrMemberExists, 42: ErrPeerURLExists, 43: ErrNotLearner,
	44: ErrLearnerNotReady, 45: ErrTooManyLearners, 46: ErrNotEnoughStarted, 47: ErrUnhealthy,
	48: ErrRemoved, 49: ErrCorruptAlarm,
	peerapi.CodeUnderRepair: peerapi.ErrUnderRepair,
}

// toRemote encodes an error for another member.
func toRemote(err error) error {
	if engine.IsDamage(err) {
		err = group.ErrStopped // This member is stopping, and the caller may try another.
	}
	for code, e := range remoteErrors {
		if errors.Is(err, e) {
			return &peer.RemoteError{Code: code, Message: e.Error()}
		}
	}
	return &peer.RemoteError{Message: err.Error()}
}

// fromRemote decodes the result of toRemote, and maps transport failures to errors such as group.ErrStopped.
func fromRemote(err error) error {
	var remote *peer.RemoteError
	switch {
	case errors.As(err, &remote):
		switch e := remoteErrors[remote.Code]; {
		case errors.Is(e, group.ErrStopped):
			// The other member has stopped. Returning ErrStopped would wrongly suggest that the local member has
			// stopped.
			return group.ErrLeaderChanged
		case e != nil:
			return toNotSequencerError(e) // Older members send lease.ErrNotPrimary, not ErrNotSequencer.
		}
		return errors.New(remote.Message)
	case errors.Is(err, peer.ErrNotSent), errors.Is(err, peer.ErrBusy):
		return group.ErrNotSequencer // The call had no effect, so return the error that triggers a retry.
	case errors.Is(err, peer.ErrUnknown):
		return group.ErrLeaderChanged
	}
	return err
}
