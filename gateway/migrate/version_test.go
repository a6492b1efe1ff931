package migrate

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// versionedMember answers a validation of a downgrade to 3.4 with err.
type versionedMember struct {
	pb.MaintenanceClient
	version string
	err     error
}

func (m versionedMember) Status(context.Context, *pb.StatusRequest, ...grpc.CallOption) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Header: &pb.ResponseHeader{ClusterId: 1}, Version: m.version}, nil
}

func (m versionedMember) Downgrade(_ context.Context, r *pb.DowngradeRequest, _ ...grpc.CallOption) (*pb.DowngradeResponse, error) {
	if r.Action != pb.DowngradeRequest_VALIDATE {
		panic("the request would change the cluster")
	}
	return &pb.DowngradeResponse{}, m.err
}

// A cluster that may have members of 3.4 is never asked for AuthStatus.
func TestAge(t *testing.T) {
	for member, want := range map[versionedMember]age{
		{version: "3.4.23"}:  old,
		{version: "unknown"}: old,
		{version: "3.5.21", err: rpctypes.ErrGRPCInvalidDowngradeTargetVersion}:   upgrading,
		{version: "3.5.21", err: status.Error(codes.Unimplemented, "old member")}: upgrading,
		{version: "3.5.21", err: rpctypes.ErrGRPCDowngradeInProcess}:              modern,
		{version: "3.5.21"}: modern,
		{version: "3.6.0", err: rpctypes.ErrGRPCInvalidDowngradeTargetVersion}: modern,
	} {
		c := &cluster{maintenance: member} // It panics at AuthStatus.
		var err error
		c.age, err = c.findAge(t.Context())
		require.NoError(t, err)
		require.Equal(t, want, c.age, member)
		if want != modern {
			_, err = c.authVersion(t.Context())
			require.NoError(t, err)
		}
	}
	_, err := (&cluster{maintenance: versionedMember{version: "3.5.21", err: rpctypes.ErrGRPCNoLeader}}).findAge(t.Context())
	require.ErrorIs(t, err, rpctypes.ErrGRPCNoLeader, "an unclear answer tells no version")
}
