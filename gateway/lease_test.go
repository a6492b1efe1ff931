package gateway

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/service/kvsvc"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/member"
)

// The server retries a lease grant after an ID collision or a leader change. All attempts must share one deadline.
func TestLeaseGrantHasOneDeadline(t *testing.T) {
	store := newFakeStore()
	answers := make(chan error, 3)
	deadlines := make(chan time.Time, 3)
	answers <- lease.ErrExists
	answers <- group.ErrLeaderChanged
	answers <- nil
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		deadline, _ := ctx.Deadline()
		deadlines <- deadline
		return evaluate.Result{}, <-answers
	}
	_, addr := serve(t, Config{RequestTimeout: time.Hour}, store)
	_, err := pb.NewLeaseClient(dial(t, addr)).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 9})
	require.NoError(t, err)
	first := <-deadlines
	require.False(t, first.IsZero())
	require.Zero(t, (<-deadlines).Sub(first))
	require.Zero(t, (<-deadlines).Sub(first))
}

// stalledLeases is a store whose lease queries never finish.
type stalledLeases struct{ *fakeStore }

func (stalledLeases) LeaseTimeToLive(ctx context.Context, _ int64, _ bool) (member.LeaseInfo, error) {
	<-ctx.Done()
	return member.LeaseInfo{}, ctx.Err()
}

// A grant that runs out of time fails like any other write, whatever step it has reached.
func TestLeaseGrantTimesOut(t *testing.T) {
	for name, retry := range map[string]func(context.Context) error{
		"write":          func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
		"leader changes": func(context.Context) error { return group.ErrLeaderChanged },
		"query":          func(context.Context) error { return lease.ErrExists },
	} {
		t.Run(name, func(t *testing.T) {
			store := newFakeStore()
			tries := 0
			store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
				if tries++; tries == 1 {
					return evaluate.Result{}, group.ErrLeaderChanged
				}
				return evaluate.Result{}, retry(ctx)
			}
			_, addr := serve(t, Config{RequestTimeout: 20 * time.Millisecond}, stalledLeases{store})
			_, err := pb.NewLeaseClient(dial(t, addr)).LeaseGrant(testContext(t), &pb.LeaseGrantRequest{TTL: 9})
			requireRPC(t, rpctypes.ErrGRPCTimeout, err)
		})
	}
}

// batchedLeases is a store whose first renewal waits. It gives each lease its ID as the TTL.
type batchedLeases struct {
	*fakeStore
	release <-chan struct{}
	calls   *atomic.Int64
}

func (b batchedLeases) LeaseRenewBatch(_ context.Context, ids []int64) ([]int64, error) {
	<-b.release
	b.calls.Add(1)
	return ids[:min(len(ids), 300)], nil
}

// renewalStream requests the leases 1 to n, and collects the answers.
type renewalStream struct {
	pb.Lease_LeaseKeepAliveServer
	t       *testing.T
	n, last int64
	drained chan struct{}
	answers []*pb.LeaseKeepAliveResponse
}

func (s *renewalStream) Context() context.Context { return s.t.Context() }

func (s *renewalStream) Recv() (*pb.LeaseKeepAliveRequest, error) {
	if s.last++; s.last > s.n {
		close(s.drained)
		return nil, io.EOF
	}
	return &pb.LeaseKeepAliveRequest{ID: s.last}, nil
}

func (s *renewalStream) Send(r *pb.LeaseKeepAliveResponse) error {
	s.answers = append(s.answers, r)
	return nil
}

// The renewals that arrive during a round trip share the next one. All are answered in order, even after the client has
// closed its side of the stream.
func TestRenewalsShareRoundTrips(t *testing.T) {
	stream := &renewalStream{t: t, n: 1000, drained: make(chan struct{})}
	store := batchedLeases{newFakeStore(), stream.drained, new(atomic.Int64)}
	s, _ := serve(t, Config{}, store)
	require.NoError(t, kvsvc.NewLeaseServer(s.kv, nil, nil).LeaseKeepAlive(stream))
	require.Len(t, stream.answers, 1000)
	for i, r := range stream.answers {
		require.EqualValues(t, i+1, r.ID)
		require.Equal(t, r.ID, r.TTL)
	}
	require.LessOrEqual(t, store.calls.Load(), int64(5))
}
