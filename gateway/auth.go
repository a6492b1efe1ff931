package gateway

import (
	"context"
	"encoding/base64"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// authServer serves etcd's Auth service. Its reads are linearizable.
type authServer struct {
	*serviceBase
	pb.UnsafeAuthServer
}

// AuthStatus reports whether authentication is on.
func (s *authServer) AuthStatus(ctx context.Context, _ *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	by, err := s.users.IdentifyLatest(ctx)
	if err != nil {
		return nil, toGRPC(err)
	}
	return &pb.AuthStatusResponse{Header: s.header(0), Enabled: by.State.Enabled(), AuthRevision: by.State.Revision()}, nil
}

// AuthEnable turns authentication on. The root user must exist.
func (s *authServer) AuthEnable(ctx context.Context, _ *pb.AuthEnableRequest) (*pb.AuthEnableResponse, error) {
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.Enable(users.NewSecret()) })
	if err != nil {
		return nil, err
	}
	s.log.Info("enabled authentication")
	return &pb.AuthEnableResponse{Header: s.header(0)}, nil
}

// AuthDisable turns authentication off.
func (s *authServer) AuthDisable(ctx context.Context, _ *pb.AuthDisableRequest) (*pb.AuthDisableResponse, error) {
	if err := s.changeAuth(ctx, (*auth.State).Disable); err != nil {
		return nil, err
	}
	s.log.Info("disabled authentication")
	return &pb.AuthDisableResponse{Header: s.header(0)}, nil
}

// Authenticate exchanges a password for a token.
func (s *authServer) Authenticate(ctx context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	token, err := s.users.Authenticate(ctx, r.Name, r.Password)
	if err != nil {
		return nil, toGRPC(translateTimeout(ctx, err))
	}
	return &pb.AuthenticateResponse{Header: s.header(0), Token: token}, nil
}

// maxNameBytes limits the length of a user or role name. The limit is bbolt's maximum key size, because the name
// becomes a key in a snapshot file.
const maxNameBytes = 32 << 10

var errNameTooLong = status.Errorf(codes.InvalidArgument, "pebbledash: the name is longer than %d bytes", maxNameBytes)

// UserAdd adds a user.
func (s *authServer) UserAdd(ctx context.Context, r *pb.AuthUserAddRequest) (*pb.AuthUserAddResponse, error) {
	if len(r.Name) > maxNameBytes {
		return nil, errNameTooLong
	}
	noPassword := r.Options.GetNoPassword()
	var hash []byte
	if !noPassword {
		var err error
		if hash, err = s.users.HashPassword(ctx, r.Password); err != nil {
			return nil, toGRPC(err)
		}
	}
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.AddUser(r.Name, hash, noPassword) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserAddResponse{Header: s.header(0)}, nil
}

// UserGet returns a user's roles. Only root may ask for the roles of another user.
func (s *authServer) UserGet(ctx context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	by, err := s.users.CheckLatest(ctx, func(by Caller) error { return by.State.CheckUser(by.Identity, r.Name) })
	var u *auth.User
	if err == nil {
		u, err = by.State.User(r.Name)
	}
	if err != nil {
		return nil, toGRPC(err)
	}
	return &pb.AuthUserGetResponse{Header: s.header(0), Roles: u.Roles}, nil
}

// UserList lists the users.
func (s *authServer) UserList(ctx context.Context, _ *pb.AuthUserListRequest) (*pb.AuthUserListResponse, error) {
	by, err := s.users.CheckLatest(ctx, users.Admin)
	if err != nil {
		return nil, toGRPC(err)
	}
	return &pb.AuthUserListResponse{Header: s.header(0), Users: by.State.Users()}, nil
}

// UserDelete deletes a user.
func (s *authServer) UserDelete(ctx context.Context, r *pb.AuthUserDeleteRequest) (*pb.AuthUserDeleteResponse, error) {
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.DeleteUser(r.Name) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserDeleteResponse{Header: s.header(0)}, nil
}

// UserChangePassword changes a user's password, which invalidates the user's tokens.
func (s *authServer) UserChangePassword(ctx context.Context, r *pb.AuthUserChangePasswordRequest) (*pb.AuthUserChangePasswordResponse, error) {
	var hash []byte
	// hashErr is set if r.HashedPassword is malformed. It is not returned at once, because the caller's permission must
	// be checked first, and because the hash is irrelevant for a passwordless user.
	var hashErr error
	if r.Password == "" {
		if hash, hashErr = base64.StdEncoding.DecodeString(r.HashedPassword); hashErr != nil {
			hash, hashErr = nil, auth.ErrNoPasswordUser // etcd returns the same error.
		}
	} else {
		var err error
		if hash, err = s.users.HashPassword(ctx, r.Password); err != nil {
			return nil, toGRPC(err)
		}
	}
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) {
		if u, err := st.User(r.Name); err == nil && !u.NoPassword && hashErr != nil {
			return nil, hashErr
		}
		return st.ChangePassword(r.Name, hash)
	})
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserChangePasswordResponse{Header: s.header(0)}, nil
}

// UserGrantRole gives a user a role.
func (s *authServer) UserGrantRole(ctx context.Context, r *pb.AuthUserGrantRoleRequest) (*pb.AuthUserGrantRoleResponse, error) {
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.GrantRole(r.User, r.Role) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserGrantRoleResponse{Header: s.header(0)}, nil
}

// UserRevokeRole removes a role from a user.
func (s *authServer) UserRevokeRole(ctx context.Context, r *pb.AuthUserRevokeRoleRequest) (*pb.AuthUserRevokeRoleResponse, error) {
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.RevokeRole(r.Name, r.Role) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserRevokeRoleResponse{Header: s.header(0)}, nil
}

// RoleAdd adds a role.
func (s *authServer) RoleAdd(ctx context.Context, r *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	if len(r.Name) > maxNameBytes {
		return nil, errNameTooLong
	}
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.AddRole(r.Name) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleAddResponse{Header: s.header(0)}, nil
}

// RoleGet returns a role's permissions. Only root and users with that role may call it.
func (s *authServer) RoleGet(ctx context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	by, err := s.users.CheckLatest(ctx, func(by Caller) error { return by.State.CheckRole(by.Identity, r.Role) })
	var role *auth.Role
	if err == nil {
		role, err = by.State.Role(r.Role)
	}
	if err != nil {
		return nil, toGRPC(err)
	}
	resp := &pb.AuthRoleGetResponse{Header: s.header(0)}
	for _, p := range role.Permissions {
		resp.Perm = append(resp.Perm, &authpb.Permission{
			PermType: authpb.Permission_Type(p.Type), Key: p.Key, RangeEnd: p.End,
		})
	}
	return resp, nil
}

// RoleList lists the roles.
func (s *authServer) RoleList(ctx context.Context, _ *pb.AuthRoleListRequest) (*pb.AuthRoleListResponse, error) {
	by, err := s.users.CheckLatest(ctx, users.Admin)
	if err != nil {
		return nil, toGRPC(err)
	}
	return &pb.AuthRoleListResponse{Header: s.header(0), Roles: by.State.Roles()}, nil
}

// RoleDelete deletes a role.
func (s *authServer) RoleDelete(ctx context.Context, r *pb.AuthRoleDeleteRequest) (*pb.AuthRoleDeleteResponse, error) {
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.DeleteRole(r.Role) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleDeleteResponse{Header: s.header(0)}, nil
}

// RoleGrantPermission gives a role a permission.
func (s *authServer) RoleGrantPermission(ctx context.Context, r *pb.AuthRoleGrantPermissionRequest) (*pb.AuthRoleGrantPermissionResponse, error) {
	if err := checkSize(r, s.cfg.MaxRequestBytes); err != nil {
		return nil, err
	}
	var p *auth.Permission
	if r.Perm != nil {
		p = &auth.Permission{Type: auth.PermissionType(r.Perm.PermType), Key: r.Perm.Key, End: r.Perm.RangeEnd}
	}
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.GrantPermission(r.Name, p) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleGrantPermissionResponse{Header: s.header(0)}, nil
}

// RoleRevokePermission removes a permission from a role.
func (s *authServer) RoleRevokePermission(ctx context.Context, r *pb.AuthRoleRevokePermissionRequest) (*pb.AuthRoleRevokePermissionResponse, error) {
	err := s.changeAuth(ctx, func(st *auth.State) ([]auth.Write, error) {
		return st.RevokePermission(r.Role, r.Key, r.RangeEnd)
	})
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleRevokePermissionResponse{Header: s.header(0)}, nil
}

// changeAuth applies a change to users or roles. It fails unless the client is an administrator.
func (s *authServer) changeAuth(ctx context.Context, change func(st *auth.State) ([]auth.Write, error)) error {
	bounded, cancel := context.WithTimeout(ctx, s.cfg.RequestTimeout)
	defer cancel()
	err := s.users.Change(bounded, func(st *auth.State) ([]auth.Write, error) {
		// Refuse the change during a migration, because the migration copies users and roles from the source cluster.
		if err := checkNotMigrating(bounded, s.store); err != nil {
			return nil, err
		}
		return change(st)
	})
	return toGRPC(translateTimeout(ctx, err))
}
