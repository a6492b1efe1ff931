package peerapi

import (
	"context"
	"errors"
	"strconv"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/peer"
)

// ToNotSequencerError turns lease.ErrNotPrimary into group.ErrNotSequencer, which makes the caller retry at the next
// sequencer.
func ToNotSequencerError(err error) error {
	if errors.Is(err, lease.ErrNotPrimary) {
		return group.ErrNotSequencer
	}
	return err
}

// The message of an error with codeAnswerTooLong may be the decimal size of an evaluate.AnswerSizeError.
const codeAnswerTooLong = 9

// remoteErrors holds the errors that members exchange, by code. An error that is not listed is sent as code 0 with its
// message. The codes are part of the protocol between members.
var remoteErrors = map[byte]error{
	1: group.ErrNotSequencer, 2: group.ErrLeaderChanged, 3: group.ErrNoLeader, 4: group.ErrTimeout,
	5: group.ErrTooManyRequests, 6: group.ErrStopped, 7: group.ErrTooLarge, // 8 is taken by older releases.
	codeAnswerTooLong: evaluate.ErrAnswerTooLong, 10: mvcc.ErrCompacted, 11: mvcc.ErrFutureRevision,
	20: evaluate.ErrKeyNotFound, 21: evaluate.ErrInternal, 22: evaluate.ErrRecordsChanged,
	23: evaluate.ErrMigrating, 24: evaluate.ErrNotMigrating, 25: evaluate.ErrImportGap,
	30: lease.ErrNotFound, 31: lease.ErrExists, 32: lease.ErrTTLTooLarge, 33: lease.ErrNotPrimary,
	40: ErrMemberNotFound, CodeMemberExists: ErrMemberExists, 42: ErrPeerURLExists, 43: ErrNotLearner,
	44: ErrLearnerNotReady, 45: ErrTooManyLearners, 46: ErrNotEnoughStarted, 47: ErrUnhealthy,
	CodeRemoved: ErrRemoved, 49: ErrCorruptAlarm,
	CodeUnderRepair: ErrUnderRepair,
}

// ToRemote encodes an error for another member.
func ToRemote(err error) error {
	if engine.IsDamage(err) {
		err = group.ErrStopped // This member is stopping, and the caller may try another.
	}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		err = group.ErrTimeout // The caller's own context may be alive. The outcome of its call is unknown.
	}
	if size, ok := errors.AsType[*evaluate.AnswerSizeError](err); ok {
		return &peer.RemoteError{Code: codeAnswerTooLong, Message: strconv.Itoa(size.Bytes)}
	}
	for code, e := range remoteErrors {
		if errors.Is(err, e) {
			return &peer.RemoteError{Code: code, Message: e.Error()}
		}
	}
	return &peer.RemoteError{Message: err.Error()}
}

// FromRemote decodes the result of ToRemote, and maps transport failures to errors such as group.ErrStopped.
func FromRemote(err error) error {
	var remote *peer.RemoteError
	switch {
	case errors.As(err, &remote):
		if bytes, err := strconv.ParseInt(remote.Message, 10, 32); err == nil && remote.Code == codeAnswerTooLong {
			return &evaluate.AnswerSizeError{Bytes: int(bytes)}
		}
		switch e := remoteErrors[remote.Code]; {
		case errors.Is(e, group.ErrStopped):
			// The other member has stopped. Returning ErrStopped would wrongly suggest that the local member has
			// stopped.
			return group.ErrLeaderChanged
		case e != nil:
			return e
		case remote.Message == ErrUnknownMethod.Error():
			return ErrUnknownMethod
		}
		return errors.New(remote.Message)
	case errors.Is(err, peer.ErrNotSent), errors.Is(err, peer.ErrBusy):
		return group.ErrNotSequencer // The call had no effect, so return the error that triggers a retry.
	case errors.Is(err, peer.ErrUnknown):
		return group.ErrLeaderChanged
	}
	return err
}

// Errors of membership changes. They correspond to etcd's errors.
var (
	// ErrRemoved is the error with which a member stops after it has been removed from its cluster.
	ErrRemoved = errors.New("member: this member was removed from the cluster")
	// ErrMemberNotFound means that no member has the ID.
	ErrMemberNotFound = errors.New("member: no such member")
	// ErrMemberExists means that a current or former member has the ID.
	ErrMemberExists = errors.New("member: the member ID already exists")
	// ErrPeerURLExists means that another member has one of the peer URLs.
	ErrPeerURLExists = errors.New("member: the peer URL belongs to another member")
	// ErrNotLearner means that the member to promote is not a learner.
	ErrNotLearner = errors.New("member: only a learner can be promoted")
	// ErrLearnerNotReady means that a learner lags too far behind to be promoted.
	ErrLearnerNotReady = errors.New("member: the learner is not in sync with the leader yet")
	// ErrTooManyLearners means that the cluster already has member.Config.MaxLearners learners.
	ErrTooManyLearners = errors.New("member: too many learners")
	// ErrNotEnoughStarted means that the started members would not form a quorum after the change.
	ErrNotEnoughStarted = errors.New("member: this change would leave too few started members for a quorum")
	// ErrUnhealthy means that a membership change could leave the cluster without a quorum: too few members have
	// been connected for long enough.
	ErrUnhealthy = errors.New("member: unhealthy cluster")
)

// ErrCorruptAlarm means that the sequencer refused a write because of a CORRUPT alarm. The write had no effect.
var ErrCorruptAlarm = errors.New("member: writes are refused during a CORRUPT alarm")

// ErrUnknownMethod means that the sequencer lacks a method. It has no code, so its text is part of the protocol between members.
var ErrUnknownMethod = errors.New("member: unknown request type; the member that sent the request might run a newer version")
