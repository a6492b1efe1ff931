package gateway

import (
	"context"
	"errors"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/gateway/historypb"
)

// versionKeys calls Versions, and returns the keys of the versions that it receives.
func versionKeys(ctx context.Context, client historypb.HistoryClient, r *historypb.VersionsRequest) (keys []string, err error) {
	stream, err := client.Versions(ctx, r)
	if err != nil {
		return nil, err
	}
	for {
		msg, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return keys, nil
		}
		if err != nil {
			return keys, err
		}
		for _, v := range msg.Versions {
			keys = append(keys, string(v.Key))
		}
	}
}

// Only a user who may read a key gets its history.
func TestHistoryPermission(t *testing.T) {
	store := newFakeStore()
	s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost}, store)
	conn := dial(t, addr)
	users := pb.NewAuthClient(conn)
	client := historypb.NewHistoryClient(conn)
	populate(t, s, users)
	ctx := testContext(t)
	a := &historypb.VersionsRequest{Key: []byte("a")}
	_, err := versionKeys(ctx, client, a)
	requireRPC(t, rpctypes.ErrGRPCUserEmpty, err)
	r, err := users.Authenticate(ctx, &pb.AuthenticateRequest{Name: "alice", Password: "alice"})
	require.NoError(t, err)
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, r.Token)
	keys, err := versionKeys(ctx, client, a)
	require.NoError(t, err)
	require.Equal(t, []string{"a"}, keys)
	for _, r := range []*historypb.VersionsRequest{
		{Key: []byte("b")},
		{Key: []byte("a"), RangeEnd: []byte("b")},
		{Key: []byte("b"), Serializable: true},
		{Key: []byte("/registry/"), RangeEnd: []byte("/registry0"), Namespace: "a"},
	} {
		_, err := versionKeys(ctx, client, r)
		requireRPC(t, rpctypes.ErrGRPCPermissionDenied, err)
	}
	store.revoke(t)
	_, err = versionKeys(ctx, client, a)
	requireRPC(t, rpctypes.ErrGRPCPermissionDenied, err)
}
