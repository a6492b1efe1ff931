package gateway

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
	"github.com/pebbledash/pebbledash/gateway/lockpb"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
)

// Without a quorum, lock and election calls fail with etcd's timeout error. Its code must be Unavailable, because
// clients do not retry after Unknown.
func TestLocksWithoutQuorum(t *testing.T) {
	store := newFakeStore()
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		return evaluate.Result{}, group.ErrTimeout
	}
	store.read = func(context.Context, evaluate.Op, bool) (evaluate.Result, error) {
		return evaluate.Result{}, group.ErrTimeout
	}
	_, addr := serve(t, Config{}, store)
	cc := dial(t, addr)
	ctx := testContext(t)
	name := []byte("door")
	locks := lockpb.NewLockClient(cc)
	elections := electionpb.NewElectionClient(cc)
	leader := &electionpb.LeaderKey{Name: name, Key: name, Rev: 2, Lease: 7}
	timedOut := func(_ any, err error) {
		t.Helper()
		requireRPC(t, rpctypes.ErrGRPCTimeout, err)
	}
	timedOut(locks.Lock(ctx, &lockpb.LockRequest{Name: name, Lease: 7}))
	timedOut(locks.Unlock(ctx, &lockpb.UnlockRequest{Key: name}))
	timedOut(elections.Campaign(ctx, &electionpb.CampaignRequest{Name: name, Lease: 7}))
	timedOut(elections.Proclaim(ctx, &electionpb.ProclaimRequest{Leader: leader}))
	timedOut(elections.Resign(ctx, &electionpb.ResignRequest{Leader: leader}))
	timedOut(elections.Leader(ctx, &electionpb.LeaderRequest{Name: name}))
}

// A cancelled Campaign must stop waiting for the store. Otherwise its cleanup would run late, and could delete the key
// with which the client has since won a new Campaign.
func TestCancelledCampaignEnds(t *testing.T) {
	store := newFakeStore()
	joining := make(chan struct{})
	ended := make(chan error, 1)
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		close(joining)
		<-ctx.Done()
		ended <- ctx.Err()
		return evaluate.Result{}, ctx.Err()
	}
	_, addr := serve(t, Config{RequestTimeout: 20 * time.Second}, store)
	elections := electionpb.NewElectionClient(dial(t, addr))
	ctx, cancel := context.WithCancel(t.Context())
	go func() { _, _ = elections.Campaign(ctx, &electionpb.CampaignRequest{Name: []byte("door"), Lease: 7}) }()
	<-joining
	cancel()
	require.ErrorIs(t, <-ended, context.Canceled)
}
