package locksvc

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/pebbledash/pebbledash/gateway/lockpb"
)

// LockServer serves etcd's Lock service. It uses clientv3's concurrency.Mutex, so it is compatible with clients that
// use concurrency.Mutex directly.
type LockServer struct {
	lockpb.UnsafeLockServer
	Clients Clients
}

// Lock waits for a lock. A cancelled call gives up its place in the queue.
func (s *LockServer) Lock(ctx context.Context, r *lockpb.LockRequest) (*lockpb.LockResponse, error) {
	return asCaller(ctx, s.Clients, func(ctx context.Context, client *clientv3.Client) (*lockpb.LockResponse, error) {
		session, err := orphanSession(ctx, client, r.Lease)
		if err != nil {
			return nil, err
		}
		m := concurrency.NewMutex(session, string(r.Name))
		if err := m.Lock(ctx); err != nil {
			return nil, err
		}
		return &lockpb.LockResponse{Header: m.Header(), Key: []byte(m.Key())}, nil
	})
}

// Unlock releases a lock.
func (s *LockServer) Unlock(ctx context.Context, r *lockpb.UnlockRequest) (*lockpb.UnlockResponse, error) {
	return asCaller(ctx, s.Clients, func(ctx context.Context, client *clientv3.Client) (*lockpb.UnlockResponse, error) {
		resp, err := client.Delete(ctx, string(r.Key))
		if err != nil {
			return nil, err
		}
		return &lockpb.UnlockResponse{Header: resp.Header}, nil
	})
}

// orphanSession returns a session for the given lease, and does not keep the lease alive. If lease is 0, a new lease is
// granted.
func orphanSession(ctx context.Context, client *clientv3.Client, lease int64) (*concurrency.Session, error) {
	session, err := concurrency.NewSession(client,
		concurrency.WithLease(clientv3.LeaseID(lease)), concurrency.WithContext(ctx))
	if err != nil {
		return nil, err
	}
	session.Orphan()
	return session, nil
}
