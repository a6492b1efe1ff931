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
	waiting, stopWaiting := context.WithTimeout(context.Background(), stallLimit)
	defer stopWaiting()
	inTime := context.AfterFunc(waiting, cancel)
	msg, err := recv()
	if !inTime() {
		err = errStalled
	}
	return msg, err
}
