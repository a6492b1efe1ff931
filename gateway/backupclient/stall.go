package backupclient

import (
	"context"
	"errors"
	"time"
)

// stallLimit is how long a member may be silent in the middle of a transfer. Keepalives do not detect a member whose
// disk hangs.
const stallLimit = 2 * time.Minute

var errStalled = errors.New("the member stopped sending data")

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
