package locksvc

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
)

// LockServer serves etcd's Lock service. Its calls must pass gateway/internal/call.
type LockServer struct {
	lockpb.UnsafeLockServer
	Client *Client
}

var errSessionExpired = errors.New("mutex: session is expired")

// Lock waits for a lock. A call that fails while it waits gives up its place in the queue.
func (s *LockServer) Lock(ctx context.Context, r *lockpb.LockRequest) (_ *lockpb.LockResponse, err error) {
	c := s.Client
	ctx, end := c.untilStop(ctx)
	defer end(&err)
	if err := countName(call.ClaimOf(ctx), r.Name); err != nil {
		return nil, err
	}
	lease, err := c.leaseOrNew(ctx, r.Lease)
	if err != nil {
		return nil, err
	}
	q := queueOf(r.Name)
	key := q.keyOf(lease)
	// Both branches find a key that is ahead, if there is one. So a free lock takes only this step.
	head := q.oldest()
	head.KeysOnly = true
	joined, created, err := c.join(ctx, key,
		[]*pb.RequestOp{putOp(key, nil, lease), getOp(q.newest(2, 0))},
		[]*pb.RequestOp{getOp(&pb.RangeRequest{Key: key, KeysOnly: true}), getOp(head)})
	if err != nil {
		return nil, err
	}
	kvs := kvsOf(joined, 1)
	ahead := slices.IndexFunc(kvs, func(kv *mvccpb.KeyValue) bool { return kv.CreateRevision < created })
	if ahead < 0 {
		return &lockpb.LockResponse{Header: joined.Header, Key: key}, nil
	}
	resp := &lockpb.LockResponse{Key: key}
	exists := false
	if err = c.awaitDeletion(ctx, kvs[ahead].Key, joined.Header.Revision); err == nil {
		resp.Header, exists, err = c.awaitTurn(ctx, q, key, created)
	}
	switch {
	case err != nil:
		// If this fails too, the key ends with its lease.
		_, _ = c.kv.DeleteRange(context.WithoutCancel(ctx), &pb.DeleteRangeRequest{Key: key})
		return nil, err
	case !exists:
		return nil, errSessionExpired
	}
	return resp, nil
}

// Unlock releases a lock.
func (s *LockServer) Unlock(ctx context.Context, r *lockpb.UnlockRequest) (_ *lockpb.UnlockResponse, err error) {
	ctx, end := s.Client.untilStop(ctx)
	defer end(&err)
	resp, err := s.Client.kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: r.GetKey()})
	if err != nil {
		return nil, err
	}
	return &lockpb.UnlockResponse{Header: resp.Header}, nil
}
