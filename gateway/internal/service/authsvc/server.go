package authsvc

import (
	"context"
	"encoding/base64"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// Server serves etcd's Auth service. Its reads are linearizable.
type Server struct {
	*service.Base
	pb.UnsafeAuthServer
	Store migrationsvc.RecordReader
	// See gateway.Config for these settings.
	MaxRequestBytes int
	RequestTimeout  time.Duration
}

// AuthStatus reports whether authentication is on.
func (s *Server) AuthStatus(ctx context.Context, _ *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	by, err := s.Users.IdentifyLatest(ctx)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.AuthStatusResponse{Header: s.Header(0), Enabled: by.State.Enabled(), AuthRevision: by.State.Revision()}, nil
}

// AuthEnable turns authentication on. The root user must exist.
func (s *Server) AuthEnable(ctx context.Context, _ *pb.AuthEnableRequest) (*pb.AuthEnableResponse, error) {
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.Enable(users.NewSecret()) })
	if err != nil {
		return nil, err
	}
	s.Log.Info("enabled authentication")
	return &pb.AuthEnableResponse{Header: s.Header(0)}, nil
}

// AuthDisable turns authentication off.
func (s *Server) AuthDisable(ctx context.Context, _ *pb.AuthDisableRequest) (*pb.AuthDisableResponse, error) {
	if err := s.ChangeAuth(ctx, (*auth.State).Disable); err != nil {
		return nil, err
	}
	s.Log.Info("disabled authentication")
	return &pb.AuthDisableResponse{Header: s.Header(0)}, nil
}

// Authenticate exchanges a password for a token.
func (s *Server) Authenticate(ctx context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	token, err := s.Users.Authenticate(ctx, r.Name, r.Password)
	if err != nil {
		return nil, rpcerr.ToGRPC(rpcerr.TranslateTimeout(ctx, err))
	}
	return &pb.AuthenticateResponse{Header: s.Header(0), Token: token}, nil
}

// MaxNameBytes limits the length of a user or role name. The limit is bbolt's maximum key size, because the name
// becomes a key in a snapshot file.
const MaxNameBytes = 32 << 10

// ErrNameTooLong refuses a name of more than MaxNameBytes.
var ErrNameTooLong = status.Errorf(codes.InvalidArgument, "pebbledash: the name is longer than %d bytes", MaxNameBytes)

// UserAdd adds a user.
func (s *Server) UserAdd(ctx context.Context, r *pb.AuthUserAddRequest) (*pb.AuthUserAddResponse, error) {
	if len(r.Name) > MaxNameBytes {
		return nil, ErrNameTooLong
	}
	noPassword := r.Options.GetNoPassword()
	var hash []byte
	if !noPassword {
		var err error
		if hash, err = s.Users.HashPassword(ctx, r.Password); err != nil {
			return nil, rpcerr.ToGRPC(err)
		}
	}
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.AddUser(r.Name, hash, noPassword) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserAddResponse{Header: s.Header(0)}, nil
}

// UserGet returns a user's roles. Only root may ask for the roles of another user.
func (s *Server) UserGet(ctx context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	by, err := s.Users.CheckLatest(ctx, func(by users.Caller) error { return by.State.CheckUser(by.Identity, r.Name) })
	var u *auth.User
	if err == nil {
		u, err = by.State.User(r.Name)
	}
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.AuthUserGetResponse{Header: s.Header(0), Roles: u.Roles}, nil
}

// UserList lists the users.
func (s *Server) UserList(ctx context.Context, _ *pb.AuthUserListRequest) (*pb.AuthUserListResponse, error) {
	by, err := s.Users.CheckLatest(ctx, users.Admin)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.AuthUserListResponse{Header: s.Header(0), Users: by.State.Users()}, nil
}

// UserDelete deletes a user.
func (s *Server) UserDelete(ctx context.Context, r *pb.AuthUserDeleteRequest) (*pb.AuthUserDeleteResponse, error) {
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.DeleteUser(r.Name) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserDeleteResponse{Header: s.Header(0)}, nil
}

// UserChangePassword changes a user's password, which invalidates the user's tokens.
func (s *Server) UserChangePassword(ctx context.Context, r *pb.AuthUserChangePasswordRequest) (*pb.AuthUserChangePasswordResponse, error) {
	var hash []byte
	// hashErr is set if r.HashedPassword is malformed. It is not returned at once, because the caller's permission must
	// be checked first, and because the hash is irrelevant for a passwordless user.
	var hashErr error
	if r.Password == "" {
		if hash, hashErr = base64.StdEncoding.DecodeString(r.HashedPassword); hashErr != nil {
			hash = nil
			hashErr = auth.ErrNoPasswordUser // etcd returns the same error.
		}
	} else {
		var err error
		if hash, err = s.Users.HashPassword(ctx, r.Password); err != nil {
			return nil, rpcerr.ToGRPC(err)
		}
	}
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) {
		if u, err := st.User(r.Name); err == nil && !u.NoPassword && hashErr != nil {
			return nil, hashErr
		}
		return st.ChangePassword(r.Name, hash)
	})
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserChangePasswordResponse{Header: s.Header(0)}, nil
}

// UserGrantRole gives a user a role.
func (s *Server) UserGrantRole(ctx context.Context, r *pb.AuthUserGrantRoleRequest) (*pb.AuthUserGrantRoleResponse, error) {
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.GrantRole(r.User, r.Role) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserGrantRoleResponse{Header: s.Header(0)}, nil
}

// UserRevokeRole removes a role from a user.
func (s *Server) UserRevokeRole(ctx context.Context, r *pb.AuthUserRevokeRoleRequest) (*pb.AuthUserRevokeRoleResponse, error) {
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.RevokeRole(r.Name, r.Role) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthUserRevokeRoleResponse{Header: s.Header(0)}, nil
}

// RoleAdd adds a role.
func (s *Server) RoleAdd(ctx context.Context, r *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	if len(r.Name) > MaxNameBytes {
		return nil, ErrNameTooLong
	}
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.AddRole(r.Name) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleAddResponse{Header: s.Header(0)}, nil
}

// RoleGet returns a role's permissions. Only root and users with that role may call it.
func (s *Server) RoleGet(ctx context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	by, err := s.Users.CheckLatest(ctx, func(by users.Caller) error { return by.State.CheckRole(by.Identity, r.Role) })
	var role *auth.Role
	if err == nil {
		role, err = by.State.Role(r.Role)
	}
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	resp := &pb.AuthRoleGetResponse{Header: s.Header(0)}
	for _, p := range role.Permissions {
		resp.Perm = append(resp.Perm, &authpb.Permission{
			PermType: authpb.Permission_Type(p.Type), Key: p.Key, RangeEnd: p.End,
		})
	}
	return resp, nil
}

// RoleList lists the roles.
func (s *Server) RoleList(ctx context.Context, _ *pb.AuthRoleListRequest) (*pb.AuthRoleListResponse, error) {
	by, err := s.Users.CheckLatest(ctx, users.Admin)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.AuthRoleListResponse{Header: s.Header(0), Roles: by.State.Roles()}, nil
}

// RoleDelete deletes a role.
func (s *Server) RoleDelete(ctx context.Context, r *pb.AuthRoleDeleteRequest) (*pb.AuthRoleDeleteResponse, error) {
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.DeleteRole(r.Role) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleDeleteResponse{Header: s.Header(0)}, nil
}

// RoleGrantPermission gives a role a permission.
func (s *Server) RoleGrantPermission(ctx context.Context, r *pb.AuthRoleGrantPermissionRequest) (*pb.AuthRoleGrantPermissionResponse, error) {
	if err := request.CheckSize(r, s.MaxRequestBytes); err != nil {
		return nil, err
	}
	var p *auth.Permission
	if r.Perm != nil {
		p = &auth.Permission{Type: auth.PermissionType(r.Perm.PermType), Key: r.Perm.Key, End: r.Perm.RangeEnd}
	}
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.GrantPermission(r.Name, p) })
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleGrantPermissionResponse{Header: s.Header(0)}, nil
}

// RoleRevokePermission removes a permission from a role.
func (s *Server) RoleRevokePermission(ctx context.Context, r *pb.AuthRoleRevokePermissionRequest) (*pb.AuthRoleRevokePermissionResponse, error) {
	err := s.ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) {
		return st.RevokePermission(r.Role, r.Key, r.RangeEnd)
	})
	if err != nil {
		return nil, err
	}
	return &pb.AuthRoleRevokePermissionResponse{Header: s.Header(0)}, nil
}

// ChangeAuth applies a change to users or roles. It fails unless the client is an administrator.
func (s *Server) ChangeAuth(ctx context.Context, change func(st *auth.State) ([]auth.Write, error)) error {
	bounded, cancel := context.WithTimeout(ctx, s.RequestTimeout)
	defer cancel()
	err := s.Users.Change(bounded, func(st *auth.State) ([]auth.Write, error) {
		// Refuse the change during a migration, because the migration copies users and roles from the source cluster.
		if err := migrationsvc.CheckNotMigrating(bounded, s.Store); err != nil {
			return nil, err
		}
		return change(st)
	})
	return rpcerr.ToGRPC(rpcerr.TranslateTimeout(ctx, err))
}
