package users

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/metadata"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// fakeStore is a Store with one table, and one lease that holds the key "b". Tests must call Authority.Invalidate
// themselves after a change.
type fakeStore struct {
	version int64
	rows    map[string][]byte
	// waits counts the calls that would wait for other members.
	waits int
	// onRead, if set, is called when the table is read.
	onRead func()
}

func (f *fakeStore) Records(string) (int64, map[string][]byte, error) {
	if f.onRead != nil {
		f.onRead()
	}
	return f.version, maps.Clone(f.rows), nil
}

func (f *fakeStore) AwaitRecords(context.Context, string) (int64, error) {
	f.waits++
	return f.version, nil
}

func (*fakeStore) RecordChanges(string, int64) (int64, []mvcc.RecordWrite, bool) {
	return 0, nil, false
}

func (f *fakeStore) WriteRecords(_ context.Context, _ string, version int64, writes []mvcc.RecordWrite) (int64, error) {
	if version != f.version {
		return 0, evaluate.ErrRecordsChanged
	}
	for _, w := range writes {
		f.rows[w.Key] = w.Value
		if w.Value == nil {
			delete(f.rows, w.Key)
		}
	}
	f.version++
	return f.version, nil
}

func (f *fakeStore) ReadIndex(context.Context) (int64, error) {
	f.waits++
	return 1, nil
}

func (*fakeStore) LeaseKeys(int64) ([][]byte, error) { return [][]byte{[]byte("b")}, nil }
func (*fakeStore) TimeOf(uint64) (time.Time, bool)   { return clock.Real{}.Now(), true }
func (*fakeStore) TokenKeys(uint64) [][]byte         { return [][]byte{[]byte("key")} }
func (*fakeStore) Leader() uint64                    { return 1 }
func (*fakeStore) SupportsTokenKeys() bool           { return true }

func newAuthority(t *testing.T) (*Authority, *fakeStore) {
	t.Helper()
	mint, err := auth.NewTokensFactory(auth.TokenConfig{Spec: "simple", Clock: clock.Real{}})
	require.NoError(t, err)
	store := &fakeStore{rows: map[string][]byte{}}
	return New(Config{
		Store: store, Tokens: mint(1, store), BcryptCost: bcrypt.MinCost, Logger: slog.New(slog.DiscardHandler), Clock: clock.Real{},
	}), store
}

type change = func(*auth.State) ([]auth.Write, error)

// apply changes the store without notifying the Authority.
func apply(t *testing.T, a *Authority, changes ...change) {
	t.Helper()
	for _, change := range changes {
		st, err := a.latest(t.Context())
		require.NoError(t, err)
		writes, err := change(st)
		require.NoError(t, err)
		require.NoError(t, a.write(t.Context(), st, writes))
	}
}

func grant(key string) change {
	return func(st *auth.State) ([]auth.Write, error) {
		return st.GrantPermission("role", &auth.Permission{Type: auth.ReadWrite, Key: []byte(key)})
	}
}

// enable adds the users root and alice, and turns authentication on. alice may read and write the key "a".
func enable(t *testing.T, a *Authority) {
	t.Helper()
	hash, err := a.HashPassword(t.Context(), "password")
	require.NoError(t, err)
	apply(t, a,
		func(st *auth.State) ([]auth.Write, error) { return st.AddUser(auth.Root, hash, false) },
		func(st *auth.State) ([]auth.Write, error) { return st.GrantRole(auth.Root, auth.Root) },
		func(st *auth.State) ([]auth.Write, error) { return st.AddUser("alice", hash, false) },
		func(st *auth.State) ([]auth.Write, error) { return st.AddRole("role") },
		grant("a"),
		func(st *auth.State) ([]auth.Write, error) { return st.GrantRole("alice", "role") },
		func(st *auth.State) ([]auth.Write, error) { return st.Enable(NewSecret()) },
	)
	a.Invalidate()
	require.True(t, a.Current().Enabled())
}

func withToken(ctx context.Context, token string) context.Context {
	return metadata.NewIncomingContext(ctx, metadata.Pairs(rpctypes.TokenFieldNameGRPC, token))
}

func logIn(t *testing.T, a *Authority, name string) context.Context {
	t.Helper()
	token, err := a.Authenticate(t.Context(), name, "password")
	require.NoError(t, err)
	return withToken(t.Context(), token)
}

// While authentication is off, Identify allocates nothing and ignores the metadata.
func TestAuthWhenOff(t *testing.T) {
	a, _ := newAuthority(t)
	a.Current()
	ctx := withToken(t.Context(), "x")
	require.Zero(t, testing.AllocsPerRun(100, func() {
		if by, err := a.Identify(ctx); err != nil || by.State.Enabled() || by.TableVersion().Version != 0 {
			t.Error("the token was checked")
		}
	}))
}

// A token from another member is accepted, even if this member has not applied the user's password yet.
func TestTokenFromAnotherMember(t *testing.T) {
	a, _ := newAuthority(t)
	enable(t, a)
	apply(t, a, func(st *auth.State) ([]auth.Write, error) { return st.ChangePassword("alice", nil) })
	latest, err := a.latest(t.Context())
	require.NoError(t, err)
	token, err := a.cfg.Tokens.Issue(latest, "alice")
	require.NoError(t, err)

	ctx := withToken(t.Context(), token)
	_, err = a.TryIdentify(ctx)
	require.ErrorIs(t, err, auth.ErrInvalidAuthToken)
	by, err := a.Identify(ctx)
	require.NoError(t, err)
	require.Equal(t, "alice", by.User())
}

// Even on a lagging member, a newly granted permission works and a revoked permission does not.
func TestWriteUsesTheLatestUsers(t *testing.T) {
	a, store := newAuthority(t)
	enable(t, a)
	ctx := logIn(t, a, "alice")
	put := func(key string) error {
		by, err := a.Identify(ctx)
		require.NoError(t, err)
		may := func(by Caller) error { return a.CheckRequest(ctx, by, &pb.PutRequest{Key: []byte(key)}) }
		return a.Write(ctx, by, may, func(checked evaluate.TableVersion) error {
			if checked.Version < store.version {
				return evaluate.ErrRecordsChanged
			}
			return nil
		})
	}
	require.NoError(t, put("a"))
	require.ErrorIs(t, put("b"), auth.ErrPermissionDenied)
	apply(t, a, grant("b"), func(st *auth.State) ([]auth.Write, error) { return st.RevokePermission("role", []byte("a"), nil) })
	require.NoError(t, put("b"))
	require.ErrorIs(t, put("a"), auth.ErrPermissionDenied)
}

// HashPassword must accept a caller who has just become an administrator, even if this member's copy of the
// users does not show that change yet.
func TestHashPasswordUsesTheLatestUsers(t *testing.T) {
	a, _ := newAuthority(t)
	enable(t, a)
	ctx := logIn(t, a, "alice")
	_, err := a.HashPassword(ctx, "p")
	require.ErrorIs(t, err, auth.ErrPermissionDenied)
	apply(t, a, func(st *auth.State) ([]auth.Write, error) { return st.GrantRole("alice", "root") })
	_, err = a.HashPassword(logIn(t, a, "alice"), "p")
	require.NoError(t, err)
}

// TryIdentify must never wait for other members, because it runs on a connection's reader goroutine.
func TestTryIdentifyNeverWaits(t *testing.T) {
	a, store := newAuthority(t)
	enable(t, a)
	alice := logIn(t, a, "alice")
	root := logIn(t, a, auth.Root)
	check := func(ctx context.Context, identify func(context.Context) (Caller, error)) error {
		by, err := identify(ctx)
		if err != nil {
			return err
		}
		return a.CheckRequest(ctx, by, &pb.PutRequest{Key: []byte("a"), Lease: 1})
	}
	store.waits = 0
	require.NoError(t, check(root, a.TryIdentify))
	require.ErrorIs(t, check(alice, a.TryIdentify), errWouldBlock)
	a.Invalidate()
	require.ErrorIs(t, check(root, a.TryIdentify), errWouldBlock)
	require.Zero(t, store.waits)
	require.ErrorIs(t, check(alice, a.Identify), auth.ErrPermissionDenied, "the lease has the key b")
	require.Equal(t, 1, store.waits)
}

func TestPasswordOverHTTPIsComparedOnce(t *testing.T) {
	a, _ := newAuthority(t)
	enable(t, a)
	logins := 0
	identify := func(password string) (Caller, error) {
		r := httptest.NewRequest(http.MethodGet, "/", nil)
		r.SetBasicAuth("alice", password)
		return a.IdentifyHTTP(r, func(ctx context.Context, name, password string) (string, error) {
			logins++
			return a.Authenticate(ctx, name, password)
		})
	}
	for range 3 {
		by, err := identify("password")
		require.NoError(t, err)
		require.True(t, by.MayRead([]byte("a"), nil))
		require.False(t, by.MayRead([]byte("b"), nil))
	}
	require.Equal(t, 1, logins)
	_, err := identify("guess")
	require.ErrorIs(t, err, auth.ErrAuthFailed)

	apply(t, a, func(st *auth.State) ([]auth.Write, error) { return st.ChangePassword("alice", nil) })
	a.Invalidate()
	_, err = identify("password")
	require.Error(t, err, "the cached token outlives its password")
}

// After a change, concurrent requests share one read of the table.
func TestUsersAreReadOnce(t *testing.T) {
	a, store := newAuthority(t)
	enable(t, a)
	a.Invalidate()
	const requests = 20
	var started, finished sync.WaitGroup
	started.Add(requests)
	reads := 0
	store.onRead = func() {
		reads++
		started.Wait()
	}
	for range requests {
		finished.Go(func() {
			started.Done()
			a.Current()
		})
	}
	finished.Wait()
	require.Equal(t, 1, reads)
}

// The permission check for a put with a lease needs a ReadIndex call. All puts of a transaction must share one such
// call.
func TestTxnLeaseChecksShareOneReadIndex(t *testing.T) {
	a, store := newAuthority(t)
	enable(t, a)
	ctx := logIn(t, a, "alice")
	txn := &pb.TxnRequest{}
	for i := range int64(100) {
		put := &pb.PutRequest{Key: []byte("a"), Lease: 1 + i%2}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	check := func() error {
		by, err := a.Identify(ctx)
		require.NoError(t, err)
		store.waits = 0
		return a.CheckRequest(ctx, by, txn)
	}
	require.ErrorIs(t, check(), auth.ErrPermissionDenied, "the leases have the key b")
	apply(t, a, grant("b"))
	a.Invalidate()
	require.NoError(t, check())
	require.Equal(t, 1, store.waits)
}

// If a user loses a role during a request, the request's later permission checks must fail.
func TestRevocationAffectsRunningRequest(t *testing.T) {
	a, _ := newAuthority(t)
	anonymous, err := a.Identify(t.Context())
	require.NoError(t, err)
	enable(t, a)
	_, err = anonymous.Visible([]byte("a"))
	require.ErrorIs(t, err, auth.ErrUserEmpty)

	// Credentials are ignored while authentication is off. If it is turned on during a request, they take effect.
	early, err := a.identify(logIn(t, a, "alice"), anonymous.State)
	require.NoError(t, err)
	visible, err := early.Visible([]byte("a"))
	require.NoError(t, err)
	require.True(t, visible)

	alice, err := a.Identify(logIn(t, a, "alice"))
	require.NoError(t, err)
	apply(t, a, grant("c"))
	a.Invalidate()
	for key, want := range map[string]bool{"a": true, "b": false} {
		visible, err := alice.Visible([]byte(key))
		require.NoError(t, err, "an unrelated change must not end the request")
		require.Equal(t, want, visible)
	}
	apply(t, a, func(st *auth.State) ([]auth.Write, error) { return st.RevokePermission("role", []byte("a"), nil) })
	a.Invalidate()
	_, err = alice.Visible([]byte("a"))
	require.ErrorIs(t, err, auth.ErrPermissionDenied)
}

// If the auth table changes while it is being loaded, the stale copy must never enter the cache.
func TestOutdatedUsersAreNeverCached(t *testing.T) {
	a, store := newAuthority(t)
	const changes = 100_000
	store.onRead = func() {
		if store.version++; store.version < changes {
			a.Invalidate()
		}
	}
	var reader sync.WaitGroup
	defer reader.Wait()
	reader.Go(func() { a.Current() })
	for {
		if by, err := a.TryIdentify(t.Context()); err == nil {
			require.EqualValues(t, changes, by.State.Version())
			return
		}
	}
}
