package member

import (
	"errors"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// What members ask of each other; part of the protocol between them.
const (
	methodDo byte = iota + 1
	methodPoint
	methodRenew
	methodTimeToLive
	methodMembers
	// methodJoin is asked of any member, by one that does not know the cluster.
	methodJoin
	methodRecords
	methodMembersNow
	// methodHash is asked of any member.
	methodHash
	// methodDoChecked is methodDo with a TableVersion before the request.
	methodDoChecked
	// methodCaughtUp is asked of who leads a group.
	methodCaughtUp
	// methodFormats is asked of any member.
	methodFormats
	// methodTime is asked of any member.
	methodTime
	// methodReach is asked of any member.
	methodReach
	// methodTokenKeys is asked of any member.
	methodTokenKeys
	methodWorked
	// methodLeaving is asked of any member, by one that stops.
	methodLeaving
	// methodReport is asked of any member.
	methodReport
)

// isForSequencer reports whether only the sequencer answers a method: serve has these.
func isForSequencer(method byte) bool {
	switch method {
	case methodDo, methodDoChecked, methodWorked, methodPoint, methodRenew, methodTimeToLive,
		methodMembers, methodRecords, methodMembersNow:
		return true
	}
	return false
}

// The errors that the sequencer answers with, by code; part of the protocol
// between members. Code 0 is an error that is only text.
var remoteErrors = map[byte]error{
	1: group.ErrNotSequencer, 2: group.ErrLeaderChanged, 3: group.ErrNoLeader, 4: group.ErrTimeout,
	5: group.ErrTooManyRequests, 6: group.ErrStopped, 7: group.ErrTooLarge, 8: group.ErrTooLargeYet,
	9:  evaluate.ErrAnswerTooLong,
	10: mvcc.ErrCompacted, 11: mvcc.ErrFutureRevision,
	20: evaluate.ErrKeyNotFound, 21: evaluate.ErrInternal, 22: evaluate.ErrRecordsChanged,
	23: evaluate.ErrMirroring, 24: evaluate.ErrNotMirroring, 25: evaluate.ErrMirrorGap,
	30: lease.ErrNotFound, 31: lease.ErrExists, 32: lease.ErrTTLTooLarge, 33: lease.ErrNotPrimary,
	40: ErrMemberNotFound, 41: ErrMemberExists, 42: ErrPeerURLExists, 43: ErrNotLearner,
	44: ErrLearnerNotReady, 45: ErrTooManyLearners, 46: ErrNotEnoughStarted, 47: ErrUnhealthy,
	48: ErrRemoved,
}

// toRemote makes an error one that another member understands.
func toRemote(err error) error {
	for code, e := range remoteErrors {
		if errors.Is(err, e) {
			return &peer.RemoteError{Code: code, Message: e.Error()}
		}
	}
	return &peer.RemoteError{Message: err.Error()}
}

// fromRemote is what a call of another member has failed of.
func fromRemote(err error) error {
	var remote *peer.RemoteError
	switch {
	case errors.As(err, &remote):
		switch e := remoteErrors[remote.Code]; {
		case errors.Is(e, group.ErrStopped):
			return group.ErrLeaderChanged // This member goes on, and the other one's lead ends.
		case e != nil:
			return asSequencer(e) // as older members do not say it of a lease's time
		}
		return errors.New(remote.Message)
	case errors.Is(err, peer.ErrNotSent), errors.Is(err, peer.ErrBusy):
		return group.ErrNotSequencer // nothing was done: somebody else may
	case errors.Is(err, peer.ErrUnknown):
		return group.ErrLeaderChanged
	}
	return err
}
