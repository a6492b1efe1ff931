package migrationsvc

import (
	"bytes"
	"context"
	"maps"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

var (
	errMirrorsUsers = status.Error(codes.FailedPrecondition, "pebbledash: this member is a mirror, and copies its source's users by itself")
	errLockOut      = status.Error(codes.FailedPrecondition, "pebbledash: the source has users, which must guard the destination before it gets "+
		"any key, but none of them would admit this command; set --from-user or --to-user to an administrator of the source")
)

// userTable is one version of auth.Table.
type userTable struct {
	*auth.State
	rows map[string][]byte
}

func (s *Server) readUsers(ctx context.Context) (userTable, error) {
	version, rows, err := s.Store.LinearizableRecords(ctx, auth.Table)
	if err != nil {
		return userTable{}, err
	}
	state, err := auth.Load(version, rows)
	return userTable{state, rows}, err
}

// ReplaceUsers makes the users and roles those of the source.
func (s *Server) ReplaceUsers(ctx context.Context, r *migrationpb.ReplaceUsersRequest) (*migrationpb.StatusResponse, error) {
	var replaced *auth.State
	err := s.withMigrationRecords(users.DespiteOutdated(ctx), func(ctx context.Context, m migrations) error {
		if err := m.checkSource(r.ClusterId); err != nil {
			return err
		}
		if m.running.IsMirror && !users.IsOwner(ctx) {
			return errMirrorsUsers
		}
		old, err := s.readUsers(ctx)
		if err != nil {
			return err
		}
		writes := old.MarkOutdated()
		if r.Kind != migrationpb.ReplaceUsersRequest_OUTDATED {
			if writes, err = old.writesFor(r, s.Store.Revision()); err != nil {
				return err
			}
		}
		if replaced, err = old.after(writes); err != nil {
			return err
		}
		if r.Kind != migrationpb.ReplaceUsersRequest_OUTDATED && !r.HasPassword && !s.Users.WouldBeAdminWithoutToken(ctx, replaced) {
			return errLockOut
		}
		// The check of the migration's table keeps a late request from changing a cluster that clients use.
		return s.writeUsers(ctx, old, writes, evaluate.TableVersion{Table: member.MigrationTable, Version: m.version})
	})
	if err != nil {
		return nil, err
	}
	return &migrationpb.StatusResponse{Header: s.Header(0), Users: describeUsers(replaced)}, nil
}

func describeUsers(st *auth.State) *migrationpb.Users {
	return &migrationpb.Users{Enabled: st.Enabled(), Revision: st.Revision(), Outdated: st.IsOutdated(), Unconfirmed: st.HasUnconfirmed()}
}

// importUsers replaces the users and roles by those of a snapshot.
func (s *Server) importUsers(ctx context.Context, rows []*migrationpb.Row) error {
	old, err := s.readUsers(ctx)
	if err != nil {
		return err
	}
	writes, err := old.writesFor(&migrationpb.ReplaceUsersRequest{Rows: rows}, s.Store.Revision())
	if err != nil {
		return err
	}
	return s.writeUsers(ctx, old, writes, evaluate.TableVersion{})
}

// AdoptUsers makes the copied users and roles this cluster's own.
func (s *Server) AdoptUsers(ctx context.Context) error {
	old, err := s.readUsers(ctx)
	if err != nil {
		return err
	}
	return s.writeUsers(ctx, old, old.Adopt(), evaluate.TableVersion{})
}

// writeUsers returns when this member has applied the writes.
func (s *Server) writeUsers(ctx context.Context, old userTable, writes []auth.Write, checked evaluate.TableVersion) error {
	if len(writes) == 0 {
		return nil
	}
	op := &evaluate.Records{Table: auth.Table, Version: old.Version()}
	for _, w := range writes {
		op.Writes = append(op.Writes, mvcc.RecordWrite(w))
	}
	if _, err := s.Store.Do(ctx, op, checked); err != nil {
		return err
	}
	_, _, err := s.Store.LinearizableRecords(ctx, auth.Table)
	return err
}

// after returns the state that the writes lead to.
func (t userTable) after(writes []auth.Write) (*auth.State, error) {
	rows := map[string][]byte{}
	maps.Copy(rows, t.rows)
	for _, w := range writes {
		rows[w.Key] = w.Value
	}
	maps.DeleteFunc(rows, func(_ string, value []byte) bool { return value == nil })
	return auth.Load(0, rows)
}

// writesFor returns the writes that turn the table into the source's. revision is the destination's.
func (t userTable) writesFor(r *migrationpb.ReplaceUsersRequest, revision int64) ([]auth.Write, error) {
	rows := make([]auth.Write, len(r.Rows))
	for i, row := range r.Rows {
		rows[i] = auth.Write{Key: row.Key, Value: append([]byte{}, row.Value...)}
	}
	source, err := userTable{}.after(rows)
	if err == nil && r.Kind == migrationpb.ReplaceUsersRequest_LISTED {
		rows = t.WithPasswords(source, r.PasswordsMayDiffer)
	}
	// etcd has no dates of grants, but the history must be protected. The first snapshot's grants keep what dates they have.
	if err == nil && (revision > mvcc.FirstRevision || len(t.rows) > 0 || r.Kind == migrationpb.ReplaceUsersRequest_LISTED) {
		rows, err = t.DateGrants(rows, func() (int64, error) { return max(revision, r.SourceRevision), nil })
	}
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "pebbledash: the source's users or roles are invalid: %v", err)
	}
	isWanted := map[string]bool{}
	var writes []auth.Write
	for _, row := range rows {
		isWanted[row.Key] = true
		if !bytes.Equal(t.rows[row.Key], row.Value) {
			writes = append(writes, row)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.rows)) {
		// A login here has created the secret that signs tokens. Without it, all tokens end.
		keepsSecret := auth.IsSecret(key) && source.Enabled() && source.Revision() >= t.Revision() && !r.PasswordsMayDiffer
		if !isWanted[key] && !keepsSecret {
			writes = append(writes, auth.Write{Key: key})
		}
	}
	return writes, nil
}
