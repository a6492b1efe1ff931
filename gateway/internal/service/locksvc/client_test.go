package locksvc

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/electionpb"
)

// failingKV is a KVClient whose transactions fail with err.
type failingKV struct {
	pb.KVClient
	err  error
	txns int
}

func (kv *failingKV) Txn(context.Context, *pb.TxnRequest, ...grpc.CallOption) (*pb.TxnResponse, error) {
	kv.txns++
	return nil, kv.err
}

// After a leader change, a transaction might have been applied. Only one that joins a queue may run twice.
func TestOnlyJoinsAreRepeated(t *testing.T) {
	leader := &electionpb.LeaderKey{Key: []byte("door/1"), Rev: 5, Lease: 1}
	join := func(s *ElectionServer) error {
		_, _, err := s.Client.join(t.Context(), leader.Key, nil, nil)
		return err
	}
	proclaim := func(s *ElectionServer) error {
		_, err := s.proclaim(t.Context(), leader, nil)
		return err
	}
	resign := func(s *ElectionServer) error {
		_, err := s.resign(t.Context(), leader)
		return err
	}
	for name, c := range map[string]struct {
		run  func(*ElectionServer) error
		err  error
		txns int
	}{
		"join":                {join, rpctypes.ErrGRPCTimeoutDueToLeaderFail, maxJoinTries},
		"join that times out": {join, rpctypes.ErrGRPCTimeout, 1},
		"proclaim":            {proclaim, rpctypes.ErrGRPCTimeoutDueToLeaderFail, 1},
		"resign":              {resign, rpctypes.ErrGRPCTimeoutDueToLeaderFail, 1},
	} {
		kv := &failingKV{err: c.err}
		require.ErrorIs(t, c.run(&ElectionServer{Client: &Client{kv: kv}}), c.err, name)
		require.Equal(t, c.txns, kv.txns, name)
	}
}

// A caller must be able to tell a temporary failure by its code. As in etcd, the other errors have none.
func TestCallError(t *testing.T) {
	for err, want := range map[error]codes.Code{
		nil:                                    codes.OK,
		rpctypes.ErrGRPCNoLeader:               codes.Unavailable,
		rpctypes.ErrGRPCRequestTooManyRequests: codes.ResourceExhausted,
		rpctypes.ErrGRPCLeaseNotFound:          codes.Unknown,
	} {
		require.Equal(t, want, status.Code(callError(t.Context(), err)), "%v", err)
	}
	stopped, stop := context.WithCancelCause(t.Context())
	stop(rpctypes.ErrGRPCStopped)
	require.ErrorIs(t, callError(stopped, context.Canceled), rpctypes.ErrGRPCStopped)
	require.NoError(t, callError(stopped, nil), "the call had succeeded before the stop")
}
