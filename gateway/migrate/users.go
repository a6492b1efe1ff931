package migrate

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// users holds the source's users and roles in the destination's format.
type users struct {
	rows     []*migrationpb.Row
	revision uint64
}

// authRevision returns the source's auth revision, or 0 if the source is too old to report it.
func (m *migration) authRevision(ctx context.Context) (uint64, error) {
	st, err := m.src.auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	if status.Code(err) == codes.Unimplemented { // etcd before 3.5 has no AuthStatus.
		return 0, nil
	}
	return st.GetAuthRevision(), err
}

// users reads the source's users from a snapshot, because that is the only way to get their password hashes.
func (m *migration) users(ctx context.Context) (u users, err error) {
	if u.revision, err = m.authRevision(ctx); err != nil {
		return u, fmt.Errorf("source: %w", err)
	}
	userList, err := m.src.auth.UserList(ctx, &pb.AuthUserListRequest{})
	if err != nil {
		return u, fmt.Errorf("source: %w", err)
	}
	roles, err := m.src.auth.RoleList(ctx, &pb.AuthRoleListRequest{})
	if err != nil {
		return u, fmt.Errorf("source: %w", err)
	}
	if len(userList.Users)+len(roles.Roles) == 0 {
		return u, nil
	}
	u.rows, err = readSnapshot(ctx, m, userRows)
	return u, err
}

// userRows returns the users and roles in a snapshot.
func userRows(file *snapshot.File) (rows []*migrationpb.Row, err error) {
	tables, err := file.Tables()
	if err != nil {
		return nil, err
	}
	writes, err := auth.FromBuckets(tables)
	for _, w := range writes {
		rows = append(rows, &migrationpb.Row{Key: w.Key, Value: w.Value})
	}
	return rows, err
}
