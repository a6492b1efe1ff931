package backupclient

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/dial"
)

// stallLimit is how long a member may be silent in the middle of a transfer. Keepalives cannot replace this limit,
// because a member whose disk hangs still answers them.
const stallLimit = 2 * time.Minute

// beginLimit is how long a member may take to begin a backup.
const beginLimit = 5 * time.Minute

var (
	errStalled = errors.New("the member stopped sending data")
	// errNotBegun has a gRPC code that makes dial.First try the next endpoint.
	errNotBegun = status.Error(codes.DeadlineExceeded, "timed out waiting for the member to begin the backup")
)

// recvInTime calls recv. If recv blocks for stallLimit, recvInTime calls cancel, which must unblock recv.
func recvInTime[M any](recv func() (M, error), cancel context.CancelFunc) (M, error) {
	return dial.Within(stallLimit, errStalled, recv, cancel)
}
