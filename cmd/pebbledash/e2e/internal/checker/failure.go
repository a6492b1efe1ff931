package checker

import (
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// refusals are the errors that etcd returns only for a request that had no effect. Clients rely on that: they repeat the
// request, or report that it has failed. NOSPACE is not among them, because etcd may apply the write that raises the alarm.
var refusals = []error{
	rpctypes.ErrLeaderChanged, rpctypes.ErrNoLeader, rpctypes.ErrTooManyRequests, rpctypes.ErrGRPCNotSupportedForLearner,
	rpctypes.ErrCompacted, rpctypes.ErrFutureRev, rpctypes.ErrKeyNotFound, rpctypes.ErrLeaseNotFound, rpctypes.ErrLeaseExist,
	rpctypes.ErrRequestTooLarge, rpctypes.ErrTooManyOps, rpctypes.ErrCorrupt,
	rpctypes.ErrPermissionDenied, rpctypes.ErrInvalidAuthToken, rpctypes.ErrAuthOldRevision, rpctypes.ErrUserEmpty,
}

// OutcomeOf returns what a client of etcd concludes from an error. REQUIRES: the request was sent at most once.
func OutcomeOf(err error) Outcome {
	text := err.Error()
	switch {
	case strings.Contains(text, "code = Unavailable") && strings.Contains(text, "Error while dialing"):
		// gRPC had no connection, so it has not sent the request.
		return Refused
	case slices.ContainsFunc(refusals, func(refusal error) bool { return strings.Contains(text, rpctypes.ErrorDesc(refusal)) }):
		return Refused
	}
	return Unknown
}
