package backupclient

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
)

// deadlineReporter answers HashKV with the number of seconds until the call's deadline, or 0 if it has none.
type deadlineReporter struct {
	pb.UnimplementedMaintenanceServer
}

func (deadlineReporter) HashKV(ctx context.Context, _ *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	deadline, _ := ctx.Deadline()
	return &pb.HashKVResponse{Hash: uint32(max(time.Until(deadline), 0) / time.Second)}, nil
}

// Hash does not wait forever for a member whose disk hangs.
func TestHashHasDeadline(t *testing.T) {
	endpoint := serve(t, &pb.Maintenance_ServiceDesc, deadlineReporter{})
	hash, err := Hash(t.Context(), dial.Config{Endpoints: []string{endpoint}, DialTimeout: time.Minute}, 1)
	require.NoError(t, err)
	require.InDelta(t, hashTimeout.Seconds(), hash.Sum, hashTimeout.Seconds()/2)
}

// A full backup asks the member for HashKV. This call needs a deadline, because the member's disk may hang.
func TestAskHashHasDeadline(t *testing.T) {
	endpoint := serve(t, &pb.Maintenance_ServiceDesc, deadlineReporter{})
	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close()) }()
	hash, err := askHash(t.Context(), conn, &backuppb.Head{Revision: 1})
	require.NoError(t, err)
	require.NotNil(t, hash)
	require.InDelta(t, hashTimeout.Seconds(), hash.Sum, hashTimeout.Seconds()/2)
}

// failingHasher answers HashKV with an error.
type failingHasher struct {
	pb.UnimplementedMaintenanceServer
	err error
}

func (h failingHasher) HashKV(context.Context, *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	return nil, h.err
}

func TestOnlyFailedReadsAreDamage(t *testing.T) {
	for _, c := range []struct {
		answer          error
		fails, isDamage bool
	}{
		{rpctypes.ErrGRPCRequestTooManyRequests, false, false},
		{rpctypes.ErrGRPCTimeout, false, false},
		{rpctypes.ErrGRPCStopped, true, false},
		{rpctypes.ErrGRPCPermissionDenied, true, false},
		{context.Canceled, true, false},
		{status.Error(codes.Internal, "stream terminated by RST_STREAM"), true, false},
		{rpctypes.ErrGRPCCorrupt, true, true},
		{rpcerr.ToGRPC(engine.Damaged("000001.sst", errors.New("checksum mismatch"))), true, true},
	} {
		endpoint := serve(t, &pb.Maintenance_ServiceDesc, failingHasher{err: c.answer})
		conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
		require.NoError(t, err)
		_, err = askHash(t.Context(), conn, &backuppb.Head{Revision: 1})
		require.NoError(t, conn.Close())
		require.Equal(t, c.fails, err != nil, c.answer)
		require.Equal(t, c.isDamage, err != nil && strings.Contains(err.Error(), "may be damaged"), c.answer)
	}
}

// A backup fails if the member cannot read its data. The follower's next attempt uses another member, whose reason to
// give no hash is harmless.
func TestBackupOfDamagedMember(t *testing.T) {
	var endpoints []string
	for _, err := range []error{errors.New("checksum mismatch"), rpctypes.ErrGRPCCompacted} {
		server := grpc.NewServer()
		pb.RegisterMaintenanceServer(server, failingHasher{err: err})
		backuppb.RegisterBackupServer(server, fakeMember{head: &backuppb.Head{
			Revision: 1, Mark: &backuppb.Mark{Revision: 1}, Routes: route.CoreOnly().String(), Files: 1,
		}})
		endpoints = append(endpoints, listen(t, server))
	}
	f := followerOf(t, "")
	f.cfg.Dial = func() (dial.Config, error) { return dial.Config{Endpoints: endpoints, DialTimeout: time.Minute}, nil }
	require.ErrorContains(t, f.backUp(t.Context(), f.startedAt), "checksum mismatch")
	ids, err := f.failed.IDs(t.Context())
	require.NoError(t, err)
	require.Empty(t, ids)
	require.NoError(t, f.backUp(t.Context(), f.startedAt))
}
