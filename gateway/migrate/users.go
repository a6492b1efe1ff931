package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// maxUserLookups limits the concurrent requests for users and roles. Each is an entry of etcd's log.
const maxUserLookups = 16

// users holds the source's users and roles in the destination's format.
type users struct {
	rows []*migrationpb.Row
	authVersion
}

// An authVersion identifies a state of the users and roles, unless the source is restored.
type authVersion struct {
	revision  uint64
	isEnabled bool
}

func versionOfUsers(u *migrationpb.Users) authVersion {
	return authVersion{max(u.GetRevision(), 1), u.GetEnabled()}
}

// isBefore reports whether v is the earlier state. Enabling authentication does not raise the revision, but disabling does.
func (v authVersion) isBefore(w authVersion) bool {
	return v.revision < w.revision || (v.revision == w.revision && !v.isEnabled && w.isEnabled)
}

// authVersion returns the zero value if the cluster must not be asked.
func (c *cluster) authVersion(ctx context.Context) (authVersion, error) {
	if c.age != modern {
		return authVersion{}, nil
	}
	st, err := c.auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	return authVersion{max(st.GetAuthRevision(), 1), st.GetEnabled()}, markRefusal(err)
}

func usersOf(tables snapshot.Tables) (u users, err error) {
	writes, err := auth.FromBuckets(tables)
	if err != nil {
		return u, err
	}
	byKey := map[string][]byte{}
	for _, w := range writes {
		u.rows = append(u.rows, &migrationpb.Row{Key: w.Key, Value: w.Value})
		byKey[w.Key] = w.Value
	}
	state, err := auth.Load(0, byKey)
	if err == nil {
		u.authVersion = authVersion{state.Revision(), state.Enabled()}
	}
	return u, err
}

// usersOfSnapshot returns the users with their passwords, which only a snapshot has.
func usersOfSnapshot(file *snapshot.File) (users, error) {
	tables, err := file.Tables()
	if err != nil {
		return users{}, err
	}
	return usersOf(tables)
}

// names returns the names of the users and of the roles.
func (c *cluster) names(ctx context.Context) (userNames, roleNames []string, err error) {
	userList, err := c.auth.UserList(ctx, &pb.AuthUserListRequest{})
	if err != nil {
		return nil, nil, markRefusal(err)
	}
	roleList, err := c.auth.RoleList(ctx, &pb.AuthRoleListRequest{})
	return userList.Users, roleList.GetRoles(), markRefusal(err)
}

// listUsers reads the users and roles by requests. They get the given passwords, and no others.
//
// The rules may change meanwhile. v is their version from before, so the next check then sees another one.
func (c *cluster) listUsers(ctx context.Context, v authVersion, passwords map[string]string) (users, error) {
	userNames, roleNames, err := c.names(ctx)
	if err != nil {
		return users{}, err
	}
	allUsers := make([]*authpb.User, len(userNames))
	allRoles := make([]*authpb.Role, len(roleNames))
	lookups, ctx := errgroup.WithContext(ctx)
	lookups.SetLimit(maxUserLookups)
	for i, name := range userNames {
		lookups.Go(func() error {
			r, err := c.auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: name})
			allUsers[i] = &authpb.User{Name: []byte(name), Roles: r.GetRoles()}
			if isEtcdError(err, rpctypes.ErrGRPCUserNotFound) {
				allUsers[i] = nil
				return nil
			}
			if password, ok := passwords[name]; ok && err == nil {
				// etcd ignores the bytes that bcrypt has no room for.
				allUsers[i].Password, err = bcrypt.GenerateFromPassword([]byte(password[:min(len(password), 72)]), bcrypt.DefaultCost)
			}
			return err
		})
	}
	for i, name := range roleNames {
		lookups.Go(func() error {
			r, err := c.auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})
			allRoles[i] = &authpb.Role{Name: []byte(name)}
			if name != auth.Root { // Its permission is implied, and not stored.
				allRoles[i].KeyPermission = r.GetPerm()
			}
			if isEtcdError(err, rpctypes.ErrGRPCRoleNotFound) {
				allRoles[i] = nil
				return nil
			}
			return err
		})
	}
	if err := lookups.Wait(); err != nil {
		return users{}, err
	}
	// Some may have been deleted meanwhile.
	allUsers = slices.DeleteFunc(allUsers, func(u *authpb.User) bool { return u == nil })
	allRoles = slices.DeleteFunc(allRoles, func(r *authpb.Role) bool { return r == nil })
	tables, err := auth.ToBuckets(v.isEnabled, v.revision, allUsers, allRoles)
	if err != nil {
		return users{}, err
	}
	return usersOf(tables)
}

// acceptedPasswords returns those passwords of the endpoints that the cluster accepts now, by user.
func (c *cluster) acceptedPasswords(ctx context.Context, endpoints ...Endpoint) (map[string]string, error) {
	passwords := map[string]string{}
	for _, e := range endpoints {
		if _, ok := passwords[e.User]; ok || e.User == "" {
			continue
		}
		_, err := c.auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: e.User, Password: e.Password})
		if err == nil {
			passwords[e.User] = e.Password
		} else if !isRefusal(err) && !isEtcdError(err, rpctypes.ErrGRPCAuthNotEnabled) {
			return nil, err
		}
	}
	return passwords, nil
}

// errRefused means that the source does not admit the migration as an administrator. So its users cannot be read.
var errRefused = errors.New("the source's users must be copied too, so --from-user, or the name in --from-cert, needs the role root " +
	"and its current password")

// isRefusal reports whether a cluster has refused the caller, or its password.
func isRefusal(err error) bool {
	return isEtcdError(err, rpctypes.ErrGRPCAuthFailed, rpctypes.ErrGRPCUserEmpty, rpctypes.ErrGRPCUserNotFound, rpctypes.ErrGRPCPermissionDenied,
		auth.ErrNoPasswordUser)
}

// markRefusal wraps a refusal by the source in errRefused.
func markRefusal(err error) error {
	if isRefusal(err) && !errors.Is(err, errRefused) {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	return err
}
