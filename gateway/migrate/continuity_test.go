package migrate

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// movingAddress answers in the name of whichever cluster it is told.
type movingAddress struct {
	pb.UnimplementedKVServer
	pb.UnimplementedAuthServer
	pb.UnimplementedLeaseServer
	pb.UnimplementedClusterServer
	pb.UnimplementedMaintenanceServer
	clusterID atomic.Uint64
}

func (a *movingAddress) header() *pb.ResponseHeader {
	return &pb.ResponseHeader{ClusterId: a.clusterID.Load(), Revision: 1}
}

func (a *movingAddress) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: a.header(), Version: "3.7.0"}, nil
}

func (a *movingAddress) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Header: a.header()}, nil
}

func (a *movingAddress) RoleList(context.Context, *pb.AuthRoleListRequest) (*pb.AuthRoleListResponse, error) {
	return &pb.AuthRoleListResponse{Header: a.header()}, nil
}

func (a *movingAddress) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return &pb.MemberListResponse{Header: a.header()}, nil
}

func (a *movingAddress) LeaseTimeToLive(context.Context, *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	return &pb.LeaseTimeToLiveResponse{Header: a.header(), TTL: 1, GrantedTTL: 1}, nil
}

// movingPebbledash adds the service that only Pebbledash has. It is a type of its own, because two services have a Status.
type movingPebbledash struct {
	runningMigration
	address *movingAddress
}

func (p movingPebbledash) Purges(context.Context, *migrationpb.PurgesRequest) (*migrationpb.PurgesResponse, error) {
	return &migrationpb.PurgesResponse{Header: p.address.header()}, nil
}

func TestAttemptTakesAnswersOfOneCluster(t *testing.T) {
	address := &movingAddress{}
	address.clusterID.Store(1)
	s := grpc.NewServer()
	pb.RegisterKVServer(s, address)
	pb.RegisterAuthServer(s, address)
	pb.RegisterLeaseServer(s, address)
	pb.RegisterClusterServer(s, address)
	pb.RegisterMaintenanceServer(s, address)
	migrationpb.RegisterMigrationServer(s, movingPebbledash{address: address})
	cfg := testConfig()
	cfg.From.URLs = []string{serve(t, s)}
	m, ctx, err := openSource(t.Context(), cfg, 0)
	require.NoError(t, err)
	defer m.close()

	for name, call := range map[string]func() error{
		"members":  func() error { _, err := m.src.clientURLs(ctx); return err },
		"TTL":      func() error { _, err := m.src.ttl(ctx, 1); return err },
		"alarms":   func() error { _, err := m.src.status(ctx); return err },
		"purges":   func() error { return m.followPurges(ctx, &migrationpb.StatusResponse{}) },
		"revision": func() error { _, _, err := m.checkSource(ctx, nil); return err },
	} {
		address.clusterID.Store(2)
		require.ErrorIs(t, call(), errOtherSource, name)
		address.clusterID.Store(1)
		require.NoError(t, call(), name)
	}
}
