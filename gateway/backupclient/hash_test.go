package backupclient

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/dial"
	"github.com/pebbledash/pebbledash/pkg/ports"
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
	l, err := ports.Listen()
	require.NoError(t, err)
	s := grpc.NewServer()
	pb.RegisterMaintenanceServer(s, deadlineReporter{})
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	hash, err := Hash(t.Context(), dial.Config{Endpoints: []string{l.Addr().String()}, DialTimeout: time.Minute}, 1)
	require.NoError(t, err)
	require.InDelta(t, hashLimit.Seconds(), hash.Sum, hashLimit.Seconds()/2)
}
