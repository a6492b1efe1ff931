package gateway

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// enableAuthInStore adds root and enables authentication in the store, without notifying the server.
func enableAuthInStore(t *testing.T, store Store) {
	t.Helper()
	for _, change := range []func(*auth.State) ([]auth.Write, error){
		func(st *auth.State) ([]auth.Write, error) { return st.AddUser(auth.Root, nil, true) },
		func(st *auth.State) ([]auth.Write, error) { return st.GrantRole(auth.Root, auth.Root) },
		func(st *auth.State) ([]auth.Write, error) { return st.Enable(users.NewSecret()) },
	} {
		version, rows, err := store.Records(auth.Table)
		require.NoError(t, err)
		st, err := auth.Load(version, rows)
		require.NoError(t, err)
		writes, err := change(st)
		require.NoError(t, err)
		_, err = store.WriteRecords(t.Context(), auth.Table, version, toRecords(writes))
		require.NoError(t, err)
	}
}

func toRecords(writes []auth.Write) (records []mvcc.RecordWrite) {
	for _, w := range writes {
		records = append(records, mvcc.RecordWrite(w))
	}
	return records
}

// If a member has not yet learned that authentication is enabled, it lets anonymous writes through. The store
// must refuse them.
func TestAnonymousWriteOnLaggingMember(t *testing.T) {
	store := newFakeStore()
	done := 0
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		done++
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	s, addr := serve(t, Config{}, store)
	require.False(t, s.Users.Current().Enabled())
	enableAuthInStore(t, store)
	require.False(t, s.Users.Current().Enabled(), "the server must not have noticed the change yet")
	conn := dial(t, addr)
	ctx := testContext(t)
	key := []byte("a")
	kv := pb.NewKVClient(conn)
	leases := pb.NewLeaseClient(conn)
	for name, call := range map[string]func() error{
		"put":    func() error { _, err := kv.Put(ctx, &pb.PutRequest{Key: key}); return err },
		"delete": func() error { _, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key}); return err },
		"txn": func() error {
			_, err := kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{
				{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key}}},
			}})
			return err
		},
		"compact": func() error { _, err := kv.Compact(ctx, &pb.CompactionRequest{Revision: 2}); return err },
		"grant":   func() error { _, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 9}); return err },
		"revoke":  func() error { _, err := leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1}); return err },
	} {
		t.Run(name, func(t *testing.T) {
			requireRPC(t, rpctypes.ErrGRPCUserEmpty, call())
			require.Zero(t, done)
		})
	}
}

// If someone turns authentication on during an anonymous read, the read must be refused.
func TestAnonymousReadOnLaggingMember(t *testing.T) {
	kvs := []*mvccpb.KeyValue{{Key: []byte("a"), Value: []byte("secret")}}
	r := &pb.RangeRequest{Key: []byte("a")}
	for name, call := range map[string]func(context.Context, pb.KVClient) error{
		"range": func(ctx context.Context, kv pb.KVClient) error { _, err := kv.Range(ctx, r); return err },
		"txn": func(ctx context.Context, kv pb.KVClient) error {
			_, err := kv.Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: r}}}})
			return err
		},
		"stream": func(ctx context.Context, kv pb.KVClient) error {
			stream, err := kv.RangeStream(ctx, r)
			if err == nil {
				_, err = stream.Recv()
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := newFakeStore()
			s, addr := serve(t, Config{}, store)
			learn := func() {
				enableAuthInStore(t, store)
				s.RecordsChanged(auth.Table)
			}
			store.read = func(context.Context, evaluate.Op, bool) (evaluate.Result, error) {
				learn()
				return evaluate.Result{Revision: fakeRevision, KVs: kvs}, nil
			}
			store.stream = func(_ context.Context, _ *evaluate.Range, emit func(...*mvccpb.KeyValue) error) (evaluate.Result, error) {
				learn()
				return evaluate.Result{Revision: fakeRevision}, emit(kvs...)
			}
			require.False(t, s.Users.Current().Enabled())
			requireRPC(t, rpctypes.ErrGRPCUserEmpty, call(testContext(t), pb.NewKVClient(dial(t, addr))))
		})
	}
}

// laggingStore is a store that simulates a lagging member. It learns of changed user accounts only when a snapshot or a
// backup begins.
type laggingStore struct {
	*member.Member
	catchUp func()
}

func (s *laggingStore) Snapshot(ctx context.Context, begin func(size int64) io.Writer) error {
	s.catchUp()
	return s.Member.Snapshot(ctx, begin)
}

func (s *laggingStore) Checkpoint(ctx context.Context) (*member.Checkpoint, error) {
	s.catchUp()
	return s.Member.Checkpoint(ctx)
}

func (s *laggingStore) WriteChanges(_ context.Context, _ backup.Mark, _ bool, w io.Writer) error {
	s.catchUp()
	_, err := w.Write([]byte("secret"))
	return err
}

// A lagging member catches up before it sends a snapshot, a backup or a change set. It may then learn that the caller
// is not an administrator. In that case it must send no data.
func TestBackupAuthOnLaggingMember(t *testing.T) {
	for name, receive := range map[string]func(context.Context, *grpc.ClientConn) (data []byte, err error){
		"snapshot": func(ctx context.Context, conn *grpc.ClientConn) ([]byte, error) {
			stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
			require.NoError(t, err)
			r, err := stream.Recv()
			return r.GetBlob(), err
		},
		"backup": func(ctx context.Context, conn *grpc.ClientConn) (data []byte, _ error) {
			stream, err := backuppb.NewBackupClient(conn).Create(ctx)
			for err == nil && data == nil {
				var r *backuppb.CreateResponse
				if r, err = stream.Recv(); r.GetFiles() != nil {
					_ = stream.Send(wantAll(r.GetFiles())) // If Send fails, the next Recv returns the error.
				}
				data = r.GetChunk()
			}
			return data, err
		},
		"changes": func(ctx context.Context, conn *grpc.ClientConn) (data []byte, _ error) {
			stream, err := backuppb.NewBackupClient(conn).Changes(ctx, &backuppb.ChangesRequest{})
			for err == nil && data == nil {
				var r *backuppb.ChangesResponse
				r, err = stream.Recv()
				data = r.GetChunk()
			}
			return data, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := &laggingStore{Member: servicetest.OpenMember(t, engine.NewMem(), nil)}
			s, addr := serve(t, Config{}, store)
			store.catchUp = func() {
				enableAuthInStore(t, store)
				s.RecordsChanged(auth.Table)
			}
			data, err := receive(testContext(t), dial(t, addr))
			requireRPC(t, rpctypes.ErrGRPCUserEmpty, err)
			require.Empty(t, data)
		})
	}
}

// A member that has not yet learned that authentication is enabled must not let anonymous callers control a migration.
func TestAnonymousMigrationOnLaggingMember(t *testing.T) {
	store := newFakeStore()
	s, addr := serve(t, Config{}, store)
	require.False(t, s.Users.Current().Enabled())
	enableAuthInStore(t, store)
	client := migrationpb.NewMigrationClient(dial(t, addr))
	_, err := client.Begin(testContext(t), &migrationpb.BeginRequest{Source: &migrationpb.Source{ClusterId: 1}})
	requireRPC(t, rpctypes.ErrGRPCUserEmpty, err)
	_, err = client.Status(testContext(t), &migrationpb.StatusRequest{})
	requireRPC(t, rpctypes.ErrGRPCUserEmpty, err)
}
