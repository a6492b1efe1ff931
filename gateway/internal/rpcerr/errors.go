package rpcerr

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// ErrInternal is returned for a request that caused a panic. The cause appears only in the log.
var ErrInternal = status.Error(codes.Internal, "pebbledash: internal error; see the server's log")

// ErrOutcomeLost is returned for a request that was in flight when the leader changed, and so may have been done. It must
// not be etcd's "leader changed", which lets clients repeat a request.
var ErrOutcomeLost = rpctypes.ErrGRPCTimeoutDueToLeaderFail

// errDamaged is returned for a request that met a damaged file. With this code, clients repeat a read at another member.
var errDamaged = status.Error(codes.Unavailable, "pebbledash: this member's data is damaged; see its log, and use another member")

// ErrAnswerTooLong is returned for a request whose answer exceeds a size limit.
var ErrAnswerTooLong = status.Error(codes.InvalidArgument, "pebbledash: the response is too large, so nothing was "+
	"changed: request fewer keys at a time, or leave out the values; a response must fit into the member's memory for "+
	"requests and into 2 GiB, or into 64 MiB for a write that is not sent directly to the leader")

// errMigrating is returned for a write during a migration. Prefer migrationsvc.MigratingError, which also names the cluster
// being migrated.
var errMigrating = status.Error(codes.FailedPrecondition, "pebbledash: a migration is running; client writes are refused until it ends")

// A translation maps a sentinel error of the storage packages to etcd's gRPC error.
type translation struct{ storage, grpc error }

// translations has a row for each exported storage error that a request can return. TestEverySentinelIsTranslated
// checks this. The most frequent errors come first.
var translations = [...]translation{
	{mvcc.ErrCompacted, rpctypes.ErrGRPCCompacted},
	{mvcc.ErrFutureRevision, rpctypes.ErrGRPCFutureRev},
	{evaluate.ErrKeyNotFound, rpctypes.ErrGRPCKeyNotFound},
	{lease.ErrNotFound, rpctypes.ErrGRPCLeaseNotFound},
	{lease.ErrExists, rpctypes.ErrGRPCLeaseExist},
	{lease.ErrTTLTooLarge, rpctypes.ErrGRPCLeaseTTLTooLarge},
	{lease.ErrNotPrimary, rpctypes.ErrGRPCLeaderChanged},
	{evaluate.ErrInternal, ErrInternal},
	{evaluate.ErrMigrating, errMigrating},
	{evaluate.ErrNotMigrating, status.Error(codes.FailedPrecondition, "pebbledash: no migration is running")},
	{evaluate.ErrImportGap, status.Error(codes.Aborted, "pebbledash: cannot copy these revisions: earlier ones are missing")},
	{group.ErrNoLeader, rpctypes.ErrGRPCNoLeader},
	{group.ErrLeaderChanged, ErrOutcomeLost},
	{group.ErrTimeout, rpctypes.ErrGRPCTimeout},
	{group.ErrTooManyRequests, rpctypes.ErrGRPCRequestTooManyRequests},
	{group.ErrForgot, errDamaged},
	{group.ErrLeaderForgot, errDamaged},
	{group.ErrStopped, rpctypes.ErrGRPCStopped},
	{member.ErrTooLargeToForward, status.Error(codes.InvalidArgument, "pebbledash: request is too large: requests over "+
		"64 MiB must be sent directly to the leader")},
	{group.ErrTooLarge, status.Error(codes.InvalidArgument, "pebbledash: request is too large: at most 1 GiB of keys and values "+
		"may be changed in one request; delete a smaller range")},
	{evaluate.ErrNoMemory, rpctypes.ErrGRPCRequestTooManyRequests},
	{evaluate.ErrAnswerTooLong, ErrAnswerTooLong},
	{group.ErrNotSequencer, rpctypes.ErrGRPCLeaderChanged}, // This is rare, because the member usually retries.
	{revline.ErrEpochEnded, rpctypes.ErrGRPCLeaderChanged},
	{member.ErrRemoved, rpctypes.ErrGRPCStopped},
	{member.ErrCorruptAlarm, rpctypes.ErrGRPCCorrupt},
	{auth.ErrPermissionDenied, rpctypes.ErrGRPCPermissionDenied},
	{auth.ErrInvalidAuthToken, rpctypes.ErrGRPCInvalidAuthToken},
	{auth.ErrUserEmpty, rpctypes.ErrGRPCUserEmpty},
	{auth.ErrAuthOldRevision, rpctypes.ErrGRPCAuthOldRevision},
	{auth.ErrAuthFailed, rpctypes.ErrGRPCAuthFailed},
	{auth.ErrAuthNotEnabled, rpctypes.ErrGRPCAuthNotEnabled},
	{auth.ErrRootUserNotExist, rpctypes.ErrGRPCRootUserNotExist},
	{auth.ErrRootRoleNotExist, rpctypes.ErrGRPCRootRoleNotExist},
	{auth.ErrUserAlreadyExist, rpctypes.ErrGRPCUserAlreadyExist},
	{auth.ErrUserNotFound, rpctypes.ErrGRPCUserNotFound},
	{auth.ErrRoleAlreadyExist, rpctypes.ErrGRPCRoleAlreadyExist},
	{auth.ErrRoleNotFound, rpctypes.ErrGRPCRoleNotFound},
	{auth.ErrRoleEmpty, rpctypes.ErrGRPCRoleEmpty},
	{auth.ErrPermissionNotGiven, rpctypes.ErrGRPCPermissionNotGiven},
	{auth.ErrRoleNotGranted, rpctypes.ErrGRPCRoleNotGranted},
	{auth.ErrPermissionNotGranted, rpctypes.ErrGRPCPermissionNotGranted},
	{auth.ErrInvalidAuthMgmt, rpctypes.ErrGRPCInvalidAuthMgmt},
	{auth.ErrUnconfirmed, status.Error(codes.Unavailable, auth.ErrUnconfirmed.Error())},
	{auth.ErrOutdated, status.Error(codes.FailedPrecondition, auth.ErrOutdated.Error())},
	// etcd has no gRPC code for the next two errors.
	{auth.ErrNoPasswordUser, status.Error(codes.Unknown, auth.ErrNoPasswordUser.Error())},
	{auth.ErrVerifyOnly, status.Error(codes.Unknown, auth.ErrVerifyOnly.Error())},
	{member.ErrMemberNotFound, rpctypes.ErrGRPCMemberNotFound},
	{member.ErrMemberExists, rpctypes.ErrGRPCMemberExist},
	{member.ErrPeerURLExists, rpctypes.ErrGRPCPeerURLExist},
	{member.ErrNotLearner, rpctypes.ErrGRPCMemberNotLearner},
	{member.ErrLearnerNotReady, rpctypes.ErrGRPCLearnerNotReady},
	{member.ErrTooManyLearners, rpctypes.ErrGRPCTooManyLearners},
	{member.ErrNotEnoughStarted, rpctypes.ErrGRPCMemberNotEnoughStarted},
	{member.ErrUnhealthy, rpctypes.ErrGRPCUnhealthy},
	{member.ErrDiverged, status.Error(codes.Aborted, member.ErrDiverged.Error())},
	{member.ErrIncompleteCopy, status.Error(codes.FailedPrecondition, member.ErrIncompleteCopy.Error())},
	{member.ErrTooManyBackups, status.Error(codes.ResourceExhausted, member.ErrTooManyBackups.Error())},
	{member.ErrUnwritable, status.Error(codes.Unavailable, member.ErrUnwritable.Error())},
	{member.ErrNoTimestamps, status.Error(codes.FailedPrecondition, member.ErrNoTimestamps.Error())},
	{member.ErrVersionsDropped, status.Error(codes.Aborted, member.ErrVersionsDropped.Error())},
	{member.ErrFromAfterTo, status.Error(codes.InvalidArgument, member.ErrFromAfterTo.Error())},
	// As in etcd, context errors pass unchanged, and gRPC translates them.
	{context.Canceled, context.Canceled},
	{context.DeadlineExceeded, context.DeadlineExceeded},
}

// ToGRPC translates a storage error into a gRPC error. It returns a gRPC status unchanged. As in etcd, an unrecognized
// error keeps its text and gets the code Unknown.
func ToGRPC(err error) error {
	if err == nil {
		return nil
	}
	if streamErr, ok := errors.AsType[StreamError](err); ok {
		return streamErr.Err
	}
	for i := range translations {
		if errors.Is(err, translations[i].storage) {
			return translations[i].grpc
		}
	}
	if unseen, ok := errors.AsType[mvcc.UnseenError](err); ok {
		return status.Error(codes.FailedPrecondition, "pebbledash: "+unseen.Error())
	}
	if engine.IsDamage(err) {
		return errDamaged
	}
	if s, ok := err.(interface{ GRPCStatus() *status.Status }); ok {
		// Avoid errors.As: it would unwrap err, and lose the outer error's text.
		return s.GRPCStatus().Err()
	}
	return status.Error(codes.Unknown, err.Error())
}

// TranslateTimeout returns etcd's timeout error if err was caused by gateway.Config.RequestTimeout. It returns other errors
// unchanged. ctx is the call's context, without that timeout.
func TranslateTimeout(ctx context.Context, err error) error {
	if CodeOf(err) == codes.DeadlineExceeded && ctx.Err() == nil {
		return rpctypes.ErrGRPCTimeout // DeadlineExceeded would make etcd's client retry the write.
	}
	return err
}

// Unimplemented returns the error for a request that this server does not support.
func Unimplemented(text string) error {
	return status.Error(codes.Unimplemented, "pebbledash: "+text)
}

// CodeOf returns the code that gRPC sends for err.
func CodeOf(err error) codes.Code {
	switch {
	case err == nil:
		return codes.OK
	case errors.Is(err, context.Canceled):
		return codes.Canceled
	case errors.Is(err, context.DeadlineExceeded):
		return codes.DeadlineExceeded
	default:
		return status.Code(err)
	}
}

// IsRefusal reports whether a member has answered that it is too busy. The call had no effect, and may be repeated.
func IsRefusal(err error) bool { return errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) }

// ReportsDamage reports whether a member has answered that it cannot read its data. No other failure of a call is a sign
// of damage: not a refusal, a timeout, a cancellation or a lost connection.
func ReportsDamage(err error) bool {
	// etcd and older members send the error of a failed read with the code Unknown.
	code := CodeOf(err)
	return errors.Is(err, errDamaged) || code == codes.DataLoss || code == codes.Unknown
}

// StreamError wraps the error of a callback that sends to the client. ToGRPC unwraps it, and does not translate it.
type StreamError struct{ Err error }

func (e StreamError) Error() string { return e.Err.Error() }

func (e StreamError) Unwrap() error { return e.Err }
