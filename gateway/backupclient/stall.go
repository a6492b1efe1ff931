package backupclient

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/dial"
)

// stallTimeout is how long a member may be silent in the middle of a transfer. Keepalives cannot replace this timeout,
// because a member whose disk hangs still answers them.
const stallTimeout = 2 * time.Minute

// beginTimeout is how long a member may take to begin a backup.
const beginTimeout = 5 * time.Minute

var (
	errStalled = errors.New("the member stopped sending data")
	// errBeginTimeout has a gRPC code that makes dial.First try the next endpoint.
	errBeginTimeout = status.Error(codes.DeadlineExceeded, "timed out waiting for the member to begin the backup")
)

// recvWithTimeout calls recv. If recv blocks for stallTimeout, recvWithTimeout calls cancel, which must unblock recv.
func recvWithTimeout[M any](recv func() (M, error), cancel context.CancelFunc) (M, error) {
	return dial.Within(stallTimeout, errStalled, recv, cancel)
}
