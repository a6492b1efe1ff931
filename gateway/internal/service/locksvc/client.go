package locksvc

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/loopback"
)

// Clients creates etcd clients that call this server. The Lock and Election services use them.
type Clients struct {
	Loopback *loopback.Loopback
	Lifetime context.Context //nolint:containedctx // It ends when the server stops.
}

// callAs returns a client that calls this server on behalf of the user in ctx, until cleanup is called. The returned
// context ends when ctx ends or the server stops.
func (c Clients) callAs(ctx context.Context) (client *clientv3.Client, bound context.Context, cleanup func(), err error) {
	conn, err := c.Loopback.Trusted()
	if err != nil {
		return nil, nil, nil, rpctypes.ErrGRPCStopped
	}
	ctx, release := c.Loopback.OnBehalfOf(ctx)
	bound, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.Lifetime, func() { cancel(rpctypes.ErrGRPCStopped) })
	// The client outlives ctx, so that it can clean up after a cancelled call.
	client = clientv3.NewCtxClient(context.WithoutCancel(ctx))
	client.KV = retryingKV{clientv3.NewKVFromKVClient(pb.NewKVClient(conn), client)}
	client.Lease = clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(conn), client, time.Second)
	client.Watcher = clientv3.NewWatchFromWatchClient(pb.NewWatchClient(conn), client)
	cleanup = func() {
		stop()
		cancel(nil)
		_ = client.Close() // Close can fail only with a context error, which is harmless.
		release()
	}
	return client, bound, cleanup, nil
}

// retryingKV is a KV whose transactions are retryingTxns.
type retryingKV struct{ clientv3.KV }

// Txn implements clientv3.KV.
func (kv retryingKV) Txn(ctx context.Context) clientv3.Txn {
	// NB: a cancelled transaction may leave its lock or election key behind, as in etcd. We deliberately do not delete
	// the key, because the client may already be using it in a new attempt.
	return &retryingTxn{Txn: kv.KV.Txn(ctx)}
}

// maxJoinTries bounds the attempts to join the queue of a lock or an election.
const maxJoinTries = 3

// retryingTxn is a Txn that retries after a leader change. It retries only a transaction that joins a lock's or
// election's queue, because joining twice is harmless.
type retryingTxn struct {
	clientv3.Txn
	joinsQueue bool
}

// If implements clientv3.Txn.
func (t *retryingTxn) If(cs ...clientv3.Cmp) clientv3.Txn {
	// Recognize the transaction with which a client starts to wait for a lock or an election. Its only condition is
	// that the client's key does not exist yet (CreateRevision == 0).
	if len(cs) == 1 {
		c := cs[0].GetCompare()
		created, ok := c.TargetUnion.(*pb.Compare_CreateRevision)
		t.joinsQueue = ok && created.CreateRevision == 0 && c.Result == pb.Compare_EQUAL
	}
	t.Txn = t.Txn.If(cs...)
	return t
}

// Then implements clientv3.Txn.
func (t *retryingTxn) Then(ops ...clientv3.Op) clientv3.Txn {
	t.Txn = t.Txn.Then(ops...)
	return t
}

// Else implements clientv3.Txn.
func (t *retryingTxn) Else(ops ...clientv3.Op) clientv3.Txn {
	t.Txn = t.Txn.Else(ops...)
	return t
}

// Commit implements clientv3.Txn.
func (t *retryingTxn) Commit() (*clientv3.TxnResponse, error) {
	for try := 1; ; try++ {
		r, err := t.Txn.Commit()
		isLeaderLost := errors.Is(err, rpctypes.ErrTimeoutDueToLeaderFail) || errors.Is(err, rpctypes.ErrLeaderChanged)
		if !t.joinsQueue || try == maxJoinTries || !isLeaderLost {
			return r, err
		}
	}
}

// asCaller runs the callback with a client that acts on behalf of the user in ctx. It closes the client afterwards.
func asCaller[R any](
	ctx context.Context, clients Clients, do func(context.Context, *clientv3.Client) (*R, error),
) (*R, error) {
	client, ctx, end, err := clients.callAs(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	r, err := do(ctx, client)
	return r, callError(ctx, err)
}

// callError converts an error from the server's internal etcd client into a gRPC error. It returns ErrGRPCStopped if
// the server's shutdown cancelled the call.
func callError(bound context.Context, err error) error {
	if err != nil && context.Cause(bound) == rpctypes.ErrGRPCStopped { //nolint:errorlint // The cause is never wrapped.
		return rpctypes.ErrGRPCStopped
	}
	// etcd's client drops the gRPC status code. If the error is temporary, restore the code so that callers retry.
	if e, ok := errors.AsType[rpctypes.EtcdError](err); ok &&
		(e.Code() == codes.Unavailable || e.Code() == codes.DeadlineExceeded || e.Code() == codes.ResourceExhausted) {
		return status.Error(e.Code(), e.Error())
	}
	return err
}
