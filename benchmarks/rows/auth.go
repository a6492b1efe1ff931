package rows

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// named returns a request function for the user and the role that only call n uses.
func named(request func(name string) proto.Message) func(*Session, int64) proto.Message {
	return func(_ *Session, n int64) proto.Message { return request(fmt.Sprint("call-", n)) }
}

func passwordless(name string) proto.Message {
	return &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}
}

func authForms() forms {
	withPassword := named(func(name string) proto.Message { return &pb.AuthUserAddRequest{Name: name, Password: password} })
	userDelete := named(func(name string) proto.Message { return &pb.AuthUserDeleteRequest{Name: name} })
	userGrant := named(func(name string) proto.Message { return &pb.AuthUserGrantRoleRequest{User: name, Role: appRole} })
	roleAdd := named(func(name string) proto.Message { return &pb.AuthRoleAddRequest{Name: name} })
	roleDelete := named(func(name string) proto.Message { return &pb.AuthRoleDeleteRequest{Role: name} })
	roleGrant := named(func(name string) proto.Message {
		return &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: &authpb.Permission{Key: []byte(name)}}
	})
	addUser := invoke(pb.Auth_UserAdd_FullMethodName, named(passwordless))
	deleteUser := invoke(pb.Auth_UserDelete_FullMethodName, userDelete)
	addRole := invoke(pb.Auth_RoleAdd_FullMethodName, roleAdd)
	deleteRole := invoke(pb.Auth_RoleDelete_FullMethodName, roleDelete)
	return forms{
		pb.Auth_AuthEnable_FullMethodName: {{
			IsExclusive: true, request: always(&pb.AuthEnableRequest{}),
			clean: func(ctx context.Context, s *Session, _ int64) error { return disableAuth(ctx, s) },
		}},
		pb.Auth_AuthDisable_FullMethodName: {{
			IsExclusive: true, request: always(&pb.AuthDisableRequest{}),
			prepare: func(ctx context.Context, s *Session, _ int64) error { return logInAs("root")(ctx, s) },
		}},
		pb.Auth_AuthStatus_FullMethodName: {{request: always(&pb.AuthStatusRequest{})}},
		pb.Auth_Authenticate_FullMethodName: {{
			IsExclusive: true, open: logInAs("root"), close: disableAuth, request: always(&pb.AuthenticateRequest{Name: appUser, Password: password}),
		}},
		pb.Auth_UserAdd_FullMethodName: {
			{Name: "with a password", request: withPassword, clean: deleteUser},
			{Name: "without a password", request: named(passwordless), clean: deleteUser},
		},
		pb.Auth_UserGet_FullMethodName:    {{request: always(&pb.AuthUserGetRequest{Name: appUser})}},
		pb.Auth_UserList_FullMethodName:   {{request: always(&pb.AuthUserListRequest{})}},
		pb.Auth_UserDelete_FullMethodName: {{prepare: addUser, request: userDelete}},
		pb.Auth_UserChangePassword_FullMethodName: {{
			request: always(&pb.AuthUserChangePasswordRequest{Name: appUser, Password: password}),
		}},
		pb.Auth_UserGrantRole_FullMethodName: {{prepare: addUser, request: userGrant, clean: deleteUser}},
		pb.Auth_UserRevokeRole_FullMethodName: {{
			prepare: inOrder(addUser, invoke(pb.Auth_UserGrantRole_FullMethodName, userGrant)), clean: deleteUser,
			request: named(func(name string) proto.Message { return &pb.AuthUserRevokeRoleRequest{Name: name, Role: appRole} }),
		}},
		pb.Auth_RoleAdd_FullMethodName:             {{request: roleAdd, clean: deleteRole}, {Name: "by 32 clients", Clients: 32, request: roleAdd, clean: deleteRole}},
		pb.Auth_RoleGet_FullMethodName:             {{request: always(&pb.AuthRoleGetRequest{Role: appRole})}},
		pb.Auth_RoleList_FullMethodName:            {{request: always(&pb.AuthRoleListRequest{})}},
		pb.Auth_RoleDelete_FullMethodName:          {{prepare: addRole, request: roleDelete}},
		pb.Auth_RoleGrantPermission_FullMethodName: {{prepare: addRole, request: roleGrant, clean: deleteRole}},
		pb.Auth_RoleRevokePermission_FullMethodName: {{
			prepare: inOrder(addRole, invoke(pb.Auth_RoleGrantPermission_FullMethodName, roleGrant)), clean: deleteRole,
			request: named(func(name string) proto.Message {
				return &pb.AuthRoleRevokePermissionRequest{Role: name, Key: []byte(name)}
			}),
		}},
	}
}

// logInAs returns a step that turns authentication on, and gives the session a user's token.
func logInAs(user string) func(context.Context, *Session) error {
	return func(ctx context.Context, s *Session) error {
		s.token = ""
		if err := s.invoke(ctx, pb.Auth_AuthEnable_FullMethodName, &pb.AuthEnableRequest{}); err != nil {
			return err
		}
		return s.logIn(ctx, user)
	}
}

func (s *Session) logIn(ctx context.Context, user string) error {
	answer, err := pb.NewAuthClient(s.Conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: user, Password: password})
	s.token = answer.GetToken()
	return err
}

func disableAuth(ctx context.Context, s *Session) error {
	if err := s.logIn(ctx, "root"); err != nil {
		return err
	}
	defer func() { s.token = "" }()
	return s.invoke(ctx, pb.Auth_AuthDisable_FullMethodName, &pb.AuthDisableRequest{})
}
