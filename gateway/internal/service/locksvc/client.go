package locksvc

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/loopback"
)

// A Client calls this server on behalf of the user in a context. The Lock and Election services use it.
type Client struct {
	conn   loopback.Conn
	kv     pb.KVClient
	leases pb.LeaseClient
	// lifetime ends when the server stops.
	lifetime context.Context //nolint:containedctx // It is the server's.
}

// NewClient returns a Client whose calls end with lifetime.
func NewClient(lifetime context.Context, conn loopback.Conn) *Client {
	return &Client{conn: conn, kv: pb.NewKVClient(conn), leases: pb.NewLeaseClient(conn), lifetime: lifetime}
}

// untilStop returns a context that also ends when the server stops. The caller must defer end, with the address of its error.
func (c *Client) untilStop(ctx context.Context) (bound context.Context, end func(*error)) {
	bound, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.lifetime, func() { cancel(rpctypes.ErrGRPCStopped) })
	return bound, func(err *error) {
		*err = callError(bound, *err)
		stop()
		cancel(nil)
	}
}

// callError converts the error of a step into that of the whole call. It returns ErrGRPCStopped if the server's shutdown
// cancelled the call.
func callError(bound context.Context, err error) error {
	if err != nil && context.Cause(bound) == rpctypes.ErrGRPCStopped { //nolint:errorlint // The cause is never wrapped.
		return rpctypes.ErrGRPCStopped
	}
	e, ok := errors.AsType[rpctypes.EtcdError](rpctypes.Error(err))
	if !ok {
		return err
	}
	// etcd drops the gRPC status code. If the error is temporary, keep the code so that callers retry.
	if e.Code() == codes.Unavailable || e.Code() == codes.DeadlineExceeded || e.Code() == codes.ResourceExhausted {
		return status.Error(e.Code(), e.Error())
	}
	return e
}

// defaultTTL is the TTL of the lease that a request without one gets, in seconds.
const defaultTTL = 60

// leaseOrNew returns the given lease. If that is 0, it grants one, which nobody keeps alive.
func (c *Client) leaseOrNew(ctx context.Context, lease int64) (int64, error) {
	if lease != 0 {
		return lease, nil
	}
	resp, err := c.leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: defaultTTL})
	return resp.GetID(), err
}

// errWatchDone ends a watch that has seen what it was waiting for.
var errWatchDone = errors.New("locksvc: the watch is done")

// A watchCanceledError is the reason for which the Watch service has refused or cancelled a watch.
type watchCanceledError struct{ error }

func (e watchCanceledError) Unwrap() error { return e.error }

// watch passes events to onEvent until that returns errWatchDone, and then returns nil. It changes r.
//
// NB: after loopback.ErrAbandoned, onEvent is still running.
func (c *Client) watch(ctx context.Context, r *pb.WatchCreateRequest, onEvent func(*pb.ResponseHeader, *mvccpb.Event) error) error {
	req := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
	for {
		wasCreated := false
		err := loopback.Follow(ctx, c.conn, pb.Watch_Watch_FullMethodName, req, func(resp *pb.WatchResponse) error {
			switch {
			case resp.CompactRevision != 0:
				return watchCanceledError{rpctypes.ErrCompacted}
			case resp.Canceled:
				return watchCanceledError{errors.New(resp.CancelReason)}
			}
			wasCreated = true
			for _, ev := range resp.Events {
				r.StartRevision = ev.Kv.ModRevision + 1
				if err := onEvent(resp.Header, ev); err != nil {
					return err
				}
			}
			return nil
		})
		switch {
		case errors.Is(err, errWatchDone):
			return nil
		case err == nil:
			return rpctypes.ErrGRPCStopped // A watch has no regular end.
		case errors.Is(err, loopback.ErrAbandoned), !wasCreated, status.Code(err) != codes.Unavailable, c.lifetime.Err() != nil, ctx.Err() != nil:
			return err
		}
		// The users have changed, or others need the memory. A new watch finds out whether this call may go on.
	}
}
