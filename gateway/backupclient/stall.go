package backupclient

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// stallLimit is how long a member may be silent in the middle of a transfer. Keepalives do not detect a member whose
// disk hangs.
const stallLimit = 2 * time.Minute

// beginLimit is how long a member may take to begin a backup.
const beginLimit = 5 * time.Minute

var (
	errStalled = errors.New("the member stopped sending data")
	// errNotBegun has a gRPC code that makes dial.First try the next endpoint.
	errNotBegun = status.Error(codes.DeadlineExceeded, "timed out waiting for the member to begin the backup")
)

// recvInTime calls recv. If recv blocks for stallLimit, recvInTime calls cancel, which must unblock it.
func recvInTime[M any](recv func() (M, error), cancel context.CancelFunc) (M, error) {
	return callWithin(stallLimit, errStalled, recv, cancel)
}

// callWithin calls fn. If fn is still running after limit, callWithin calls cancel, and returns the error tooLate.
func callWithin[R any](limit time.Duration, tooLate error, fn func() (R, error), cancel context.CancelFunc) (R, error) {
	waiting, stopWaiting := context.WithTimeout(context.Background(), limit)
	defer stopWaiting()
	inTime := context.AfterFunc(waiting, cancel)
	result, err := fn()
	if !inTime() {
		err = tooLate
	}
	return result, err
}
