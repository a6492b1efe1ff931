package gateway

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// populate adds the users root and alice, and enables authentication. alice may read and write the key "a".
func populate(t *testing.T, s *Server, client pb.AuthClient) {
	t.Helper()
	ctx := testContext(t)
	must := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	for _, user := range []string{auth.Root, "alice"} {
		must(client.UserAdd(ctx, &pb.AuthUserAddRequest{Name: user, Password: user}))
	}
	must(client.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root}))
	must(client.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "a"}))
	p := &auth.Permission{Type: auth.ReadWrite, Key: []byte("a")}
	must(nil, s.newAuthService().ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.GrantPermission("a", p) }))
	must(client.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "alice", Role: "a"}))
	must(client.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	s.Users.Invalidate()
}

// revoke revokes alice's permission without notifying the server, as happens on a lagging member.
func (f *fakeStore) revoke(t *testing.T) {
	t.Helper()
	version, rows, err := f.Records(auth.Table)
	require.NoError(t, err)
	st, err := auth.Load(version, rows)
	require.NoError(t, err)
	writes, err := st.RevokePermission("a", []byte("a"), nil)
	require.NoError(t, err)
	_, err = f.WriteRecords(t.Context(), auth.Table, version, toRecords(writes))
	require.NoError(t, err)
}

// Once a permission is revoked, a server must refuse requests that depend on it, even if the server has not yet
// applied the revocation.
func TestRevokedPermissionOnLaggingMember(t *testing.T) {
	for name, call := range map[string]func(ctx context.Context, kv pb.KVClient) error{
		"put": func(ctx context.Context, kv pb.KVClient) error {
			_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("a")})
			return err
		},
		"delete": func(ctx context.Context, kv pb.KVClient) error {
			_, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("a")})
			return err
		},
		"get": func(ctx context.Context, kv pb.KVClient) error {
			_, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte("a")})
			return err
		},
		"stream": func(ctx context.Context, kv pb.KVClient) error {
			stream, err := kv.RangeStream(ctx, &pb.RangeRequest{Key: []byte("a")})
			if err == nil {
				_, err = stream.Recv()
			}
			return err
		},
		"transaction that reads": func(ctx context.Context, kv pb.KVClient) error {
			_, err := kv.Txn(ctx, &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("a")}}})
			return err
		},
		"transaction that writes": func(ctx context.Context, kv pb.KVClient) error {
			put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("a")}}}
			_, err := kv.Txn(ctx, &pb.TxnRequest{Failure: []*pb.RequestOp{put}})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := newFakeStore()
			done := 0
			store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
				done++
				return evaluate.Result{Revision: fakeRevision}, nil
			}
			s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost}, store)
			conn := dial(t, addr)
			client := pb.NewAuthClient(conn)
			populate(t, s, client)
			ctx := testContext(t)
			r, err := client.Authenticate(ctx, &pb.AuthenticateRequest{Name: "alice", Password: "alice"})
			require.NoError(t, err)
			ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, r.Token)
			require.NoError(t, call(ctx, pb.NewKVClient(conn)))
			before := done
			store.revoke(t)
			require.True(t, s.Users.Current().Enabled(), "the server must still use the table from before the change")
			requireRPC(t, rpctypes.ErrGRPCPermissionDenied, call(ctx, pb.NewKVClient(conn)))
			require.Equal(t, before, done)
		})
	}
}

// If users and roles cannot be read, every request is refused.
func TestUnreadableUsers(t *testing.T) {
	store := newFakeStore()
	_, err := store.WriteRecords(t.Context(), auth.Table, 0, []mvcc.RecordWrite{{Key: "meta", Value: []byte("?")}})
	require.NoError(t, err)
	_, addr := serve(t, Config{}, store)
	_, err = pb.NewKVClient(dial(t, addr)).Range(testContext(t), &pb.RangeRequest{Key: []byte("a")})
	requireRPC(t, rpctypes.ErrGRPCUserEmpty, err)
}

// passwordStore blocks logins until unblock is closed.
type passwordStore struct {
	*fakeStore
	unblock chan struct{}
	// blocked counts the logins that are waiting.
	blocked atomic.Int64
}

func (s *passwordStore) AwaitRecords(ctx context.Context, table string) (int64, error) {
	s.blocked.Add(1)
	defer s.blocked.Add(-1)
	<-s.unblock
	return s.fakeStore.AwaitRecords(ctx, table)
}

// A flood of logins with wrong passwords must not occupy all processors. A login with the right password must
// still succeed.
func TestPasswordChecksAreLimited(t *testing.T) {
	const many = 64
	store := &passwordStore{fakeStore: newFakeStore(), unblock: make(chan struct{})}
	close(store.unblock)
	reg := prometheus.NewRegistry()
	limits, err := admission.New(admission.Config{Registerer: reg, MaxWait: time.Hour})
	require.NoError(t, err)
	s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost, Admission: limits}, store)
	populate(t, s, pb.NewAuthClient(dial(t, addr)))

	store.unblock = make(chan struct{})
	client := pb.NewAuthClient(dial(t, addr))
	ctx := testContext(t)
	var all sync.WaitGroup
	for i := range many {
		all.Go(func() {
			password := "guess"
			if i == many/2 {
				password = "alice"
			}
			_, err := client.Authenticate(ctx, &pb.AuthenticateRequest{Name: "alice", Password: password})
			assert.Equal(t, i == many/2, err == nil, "%v", err)
		})
	}
	require.Eventually(t, func() bool { return queuedRequests(t, reg, "passwords")+int(store.blocked.Load()) == many }, 20*time.Second, time.Millisecond)
	require.LessOrEqual(t, store.blocked.Load(), max(1, int64(runtime.GOMAXPROCS(0)/2)))
	close(store.unblock)
	all.Wait()
}

// queuedRequests returns how many requests of a class wait.
func queuedRequests(t *testing.T, reg prometheus.Gatherer, class string) (n int) {
	t.Helper()
	families, err := reg.Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() != "pebbledash_flowcontrol_current_inqueue_requests" {
			continue
		}
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				if l.GetValue() == class {
					n += int(m.GetGauge().GetValue())
				}
			}
		}
	}
	return n
}

// stalledRecords is a store whose writes of records never finish.
type stalledRecords struct{ *fakeStore }

func (stalledRecords) WriteRecords(ctx context.Context, _ string, _ int64, _ []mvcc.RecordWrite) (int64, error) {
	<-ctx.Done()
	return 0, ctx.Err()
}

// If a request such as RoleAdd times out, it must fail with an error that etcd's client does not retry.
func TestAuthChangeTimesOut(t *testing.T) {
	_, addr := serve(t, Config{RequestTimeout: time.Millisecond}, stalledRecords{newFakeStore()})
	_, err := pb.NewAuthClient(dial(t, addr)).RoleAdd(testContext(t), &pb.AuthRoleAddRequest{Name: "r"})
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
}

// The first login after a restore writes the secret for tokens. That write must time out like any other.
func TestFirstLoginTimesOut(t *testing.T) {
	store := newFakeStore()
	s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost}, store)
	populate(t, s, pb.NewAuthClient(dial(t, addr)))
	st := s.Users.Current()
	_, err := store.WriteRecords(t.Context(), auth.Table, st.Version(), toRecords(st.SetSecret(nil)))
	require.NoError(t, err)

	_, addr = serve(t, Config{RequestTimeout: time.Millisecond}, stalledRecords{store})
	_, err = pb.NewAuthClient(dial(t, addr)).Authenticate(testContext(t), &pb.AuthenticateRequest{Name: "alice", Password: "alice"})
	requireRPC(t, rpctypes.ErrGRPCTimeout, err)
}

// The permission check of a put with a lease waits for a quorum. This wait counts against the timeout of the put.
func TestLeaseCheckSharesTheWriteTimeout(t *testing.T) {
	store := newFakeStore()
	deadlines := make(chan time.Time, 2)
	record := func(ctx context.Context) error {
		deadline, _ := ctx.Deadline()
		deadlines <- deadline
		return nil
	}
	var isPopulated atomic.Bool
	store.onReadIndex = func(ctx context.Context) error {
		if !isPopulated.Load() {
			return nil // A grant reads the revision.
		}
		return record(ctx)
	}
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		return evaluate.Result{Revision: fakeRevision}, record(ctx)
	}
	s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost, RequestTimeout: time.Hour}, store)
	conn := dial(t, addr)
	client := pb.NewAuthClient(conn)
	populate(t, s, client)
	r, err := client.Authenticate(testContext(t), &pb.AuthenticateRequest{Name: "alice", Password: "alice"})
	require.NoError(t, err)
	isPopulated.Store(true)

	ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, r.Token)
	_, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("a"), Lease: 7})
	require.NoError(t, err)
	require.Len(t, deadlines, 2)
	checkDeadline := <-deadlines
	writeDeadline := <-deadlines
	require.NotZero(t, writeDeadline)
	require.Equal(t, writeDeadline, checkDeadline)
}
