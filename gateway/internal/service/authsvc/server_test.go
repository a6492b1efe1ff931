package authsvc

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func newServer(t *testing.T) (*Server, *servicetest.Store) {
	t.Helper()
	store := servicetest.NewStore()
	return &Server{Base: servicetest.NewBase(t, store), Store: store, MaxRequestBytes: 1 << 20, RequestTimeout: time.Hour}, store
}

func TestAuth(t *testing.T) {
	s, _ := newServer(t)
	ctx := t.Context()
	st, err := s.AuthStatus(ctx, &pb.AuthStatusRequest{})
	require.NoError(t, err)
	require.EqualValues(t, servicetest.Revision, st.Header.Revision)
	require.False(t, st.Enabled)
	require.EqualValues(t, 1, st.AuthRevision)
	_, err = s.AuthDisable(ctx, &pb.AuthDisableRequest{})
	require.NoError(t, err)
	_, err = s.UserList(ctx, &pb.AuthUserListRequest{})
	require.NoError(t, err)
	_, err = s.RoleList(ctx, &pb.AuthRoleListRequest{})
	require.NoError(t, err)

	call := func(want error, f func() error) { t.Helper(); require.ErrorIs(t, f(), want) }
	call(rpctypes.ErrGRPCRootUserNotExist, func() error { _, err := s.AuthEnable(ctx, &pb.AuthEnableRequest{}); return err })
	call(rpctypes.ErrGRPCAuthNotEnabled, func() error { _, err := s.Authenticate(ctx, &pb.AuthenticateRequest{}); return err })
	call(rpctypes.ErrGRPCUserEmpty, func() error { _, err := s.UserAdd(ctx, &pb.AuthUserAddRequest{}); return err })
	call(rpctypes.ErrGRPCRoleEmpty, func() error { _, err := s.RoleAdd(ctx, &pb.AuthRoleAddRequest{}); return err })
	call(rpctypes.ErrGRPCUserNotFound, func() error { _, err := s.UserGet(ctx, &pb.AuthUserGetRequest{}); return err })
	call(rpctypes.ErrGRPCUserNotFound, func() error { _, err := s.UserDelete(ctx, &pb.AuthUserDeleteRequest{}); return err })
	call(rpctypes.ErrGRPCUserNotFound, func() error { _, err := s.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{}); return err })
	call(rpctypes.ErrGRPCUserNotFound, func() error { _, err := s.UserRevokeRole(ctx, &pb.AuthUserRevokeRoleRequest{}); return err })
	call(rpctypes.ErrGRPCUserNotFound, func() error {
		_, err := s.UserChangePassword(ctx, &pb.AuthUserChangePasswordRequest{})
		return err
	})
	call(rpctypes.ErrGRPCRoleNotFound, func() error { _, err := s.RoleGet(ctx, &pb.AuthRoleGetRequest{}); return err })
	call(rpctypes.ErrGRPCRoleNotFound, func() error { _, err := s.RoleDelete(ctx, &pb.AuthRoleDeleteRequest{}); return err })
	call(rpctypes.ErrGRPCPermissionNotGiven, func() error {
		_, err := s.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{})
		return err
	})
	call(rpctypes.ErrGRPCRoleNotFound, func() error {
		_, err := s.RoleRevokePermission(ctx, &pb.AuthRoleRevokePermissionRequest{})
		return err
	})
}

// The server refuses a user or role name that is too long for a snapshot file. It also refuses a permission
// that exceeds the request size limit.
func TestAuthSizeLimits(t *testing.T) {
	const limit = 2 * MaxNameBytes
	s, _ := newServer(t)
	s.MaxRequestBytes = limit
	ctx := t.Context()
	for length, want := range map[int]error{MaxNameBytes: nil, MaxNameBytes + 1: ErrNameTooLong} {
		name := strings.Repeat("n", length)
		_, err := s.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name})
		require.ErrorIs(t, err, want)
		_, err = s.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}})
		require.ErrorIs(t, err, want)
	}
	_, err := s.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: "r", Perm: &authpb.Permission{Key: make([]byte, limit)}})
	require.ErrorIs(t, err, rpctypes.ErrGRPCRequestTooLarge)
}

// A malformed hash is refused only after the caller's permission is checked, and only for a user with a password.
func TestMalformedPasswordHash(t *testing.T) {
	s, _ := newServer(t)
	_, err := s.UserAdd(t.Context(), &pb.AuthUserAddRequest{Name: "bob", Password: "secret"})
	require.NoError(t, err)
	servicetest.EnableAuth(t, s.Base, "a", "b")
	change := func(caller, user string) error {
		_, err := s.UserChangePassword(servicetest.As(t, caller), &pb.AuthUserChangePasswordRequest{Name: user, HashedPassword: "no base64"})
		return err
	}
	require.ErrorIs(t, change("alice", "bob"), rpctypes.ErrGRPCPermissionDenied)
	require.ErrorContains(t, change(auth.Root, "bob"), auth.ErrNoPasswordUser.Error())
	require.NoError(t, change(auth.Root, "alice"))
}

func TestUsersDoNotChangeDuringMigration(t *testing.T) {
	s, store := newServer(t)
	_, err := store.WriteRecords(t.Context(), member.MigrationTable, 0, []mvcc.RecordWrite{{Key: member.MigrationOn, Value: []byte("{}")}})
	require.NoError(t, err)
	_, err = s.RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: "r"})
	require.Equal(t, codes.FailedPrecondition, status.Code(err), "%v", err)
	roles, err := s.RoleList(t.Context(), &pb.AuthRoleListRequest{})
	require.NoError(t, err)
	require.Empty(t, roles.Roles)
}
