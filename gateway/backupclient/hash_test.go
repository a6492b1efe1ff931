package backupclient

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/dial"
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
	hash := askHash(t.Context(), conn, &backuppb.Head{Revision: 1})
	require.NotNil(t, hash)
	require.InDelta(t, hashTimeout.Seconds(), hash.Sum, hashTimeout.Seconds()/2)
}
