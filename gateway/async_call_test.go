package gateway

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/alarms"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
)

// asyncRig is a server that serves calls asynchronously, together with a client that is connected to it.
type asyncRig struct {
	pb.KVClient
	server *Server
	addr   string
	member *member.Member
	// registry has the metrics of the member.
	registry *prometheus.Registry
	// asyncCalls counts the calls that were served asynchronously.
	asyncCalls atomic.Int64
	// countMu is read-locked while a batch is served and counted. Without it, a test could get an answer and read
	// asyncCalls before the call is counted.
	countMu sync.RWMutex
	// stuck makes disk writes hang until release is called.
	stuck atomic.Bool
	// blocked is set once a disk write hangs.
	blocked  atomic.Bool
	released chan struct{}
	once     sync.Once
}

func (r *asyncRig) release() { r.once.Do(func() { close(r.released) }) }

// newAsyncRig starts a rig. The prepare functions may change the server before it serves.
func newAsyncRig(t *testing.T, cfg Config, prepare ...func(*Server)) *asyncRig {
	t.Helper()
	r := &asyncRig{released: make(chan struct{}), registry: prometheus.NewRegistry()}
	var server atomic.Pointer[Server]
	disk := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if r.stuck.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			r.blocked.Store(true)
			<-r.released
		}
		return nil
	}))
	r.member = servicetest.OpenMember(t, disk, func(table string) {
		if s := server.Load(); s != nil {
			s.RecordsChanged(table)
		}
	}, func(cfg *member.Config) { cfg.Registerer = r.registry })
	r.server = New(cfg, r.member)
	server.Store(r.server)
	for _, f := range prepare {
		f(r.server)
	}
	r.server.grpc.HandleBatch(func(calls []*transport.Call) {
		r.countMu.RLock()
		defer r.countMu.RUnlock()
		r.asyncCalls.Add(int64(r.server.kv.ServeBatch(calls)))
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	served := make(chan error, 1)
	go func() { served <- r.server.Serve(l) }()
	t.Cleanup(func() {
		r.release()
		r.server.Close()
		require.NoError(t, <-served)
	})
	r.addr = l.Addr().String()
	r.KVClient = pb.NewKVClient(dial(t, r.addr))
	return r
}

// resetAsyncCalls resets the count of asynchronous calls, and returns its previous value.
func (r *asyncRig) resetAsyncCalls() int64 {
	r.countMu.Lock()
	defer r.countMu.Unlock()
	return r.asyncCalls.Swap(0)
}

// requireAsyncCalls requires n asynchronous calls since the last check.
func (r *asyncRig) requireAsyncCalls(t *testing.T, n int) {
	t.Helper()
	require.EqualValues(t, n, r.resetAsyncCalls())
}

// sendSampleRequests sends good and bad requests of each kind, and returns the codes of the answers.
func sendSampleRequests(ctx context.Context, kv pb.KVClient) (answers []string) {
	note := func(what string, err error) { answers = append(answers, what+" "+status.Code(err).String()) }
	_, err := kv.Put(ctx, kvreq.PutOf("a"))
	note("put", err)
	_, err = kv.Put(ctx, &pb.PutRequest{})
	note("put without a key", err)
	_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("none"), IgnoreValue: true})
	note("put of a value that is not there", err)
	_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("large"), Value: make([]byte, 100<<10)})
	note("large put", err)
	_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("too large"), Value: make([]byte, 1700<<10)})
	note("too large put", err)
	_, err = kv.Put(ctx, &pb.PutRequest{Key: []byte("large"), PrevKv: true})
	note("put that shows much", err)
	_, err = kv.Txn(ctx, kvreq.KubeTxn("b", 0))
	note("txn", err)
	_, err = kv.Txn(ctx, kvreq.KubeTxn("b", 0))
	note("txn that reads", err)
	_, err = kv.Txn(ctx, &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put("a"), kvreq.Put("/registry/pods/a/b")}})
	note("txn of two groups", err)
	_, err = kv.Txn(ctx, &pb.TxnRequest{Success: kvreq.Ops{kvreq.Put("a"), kvreq.Put("a")}})
	note("txn with a key twice", err)
	_, err = kv.Range(ctx, &pb.RangeRequest{Key: []byte("a")})
	note("get", err)
	_, err = kv.Range(ctx, &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")})
	note("list", err)
	_, err = kv.Range(ctx, &pb.RangeRequest{Key: []byte("a"), Revision: 1 << 40})
	note("get of the future", err)
	_, err = kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("c")})
	note("delete", err)
	_, err = kv.DeleteRange(ctx, &pb.DeleteRangeRequest{})
	note("delete without a key", err)
	return answers
}

// Metrics and logs of calls are the same in a batch and on a goroutine of their own.
func TestAsyncCallsAreMeasured(t *testing.T) {
	seen := map[bool]string{}
	for _, isAsync := range []bool{false, true} {
		reg := prometheus.NewRegistry()
		limiter, err := admission.New(admission.Config{MaxInflight: 10, MaxMutatingInflight: 10, Registerer: reg})
		require.NoError(t, err)
		var log bytes.Buffer
		cfg := Config{
			Registerer: reg, Gatherer: reg, ExtensiveMetrics: true, Admission: limiter, SlowRequest: 1,
			Logger: slog.New(slog.NewTextHandler(&log, nil)),
		}
		var kv pb.KVClient
		if isAsync {
			r := newAsyncRig(t, cfg)
			kv = r
			defer r.requireAsyncCalls(t, 9)
		} else {
			_, addr := serve(t, cfg, servicetest.OpenMember(t, engine.NewMem(), nil), disableBatches)
			kv = pb.NewKVClient(dial(t, addr))
		}
		out := strings.Join(sendSampleRequests(testContext(t), kv), "\n") + "\n"
		families, err := reg.Gather()
		require.NoError(t, err)
		for _, f := range families {
			for _, m := range f.Metric {
				n := m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
				if n > 0 && !strings.Contains(f.GetName(), "connections") {
					out += fmt.Sprintf("%s%v %v\n", f.GetName(), m.Label, n)
				}
			}
		}
		require.Contains(t, log.String(), "slow request")
		require.Contains(t, log.String(), "method=/etcdserverpb.KV/Put")
		seen[isAsync] = out
	}
	require.Equal(t, seen[false], seen[true])
}

// Asynchronous calls obey alarms and quotas.
func TestAsyncCallsObeyAlarmsAndQuotas(t *testing.T) {
	r := newAsyncRig(t, Config{QuotaBytes: 4 << 10})
	s := r.server
	ctx := testContext(t)
	put := func(ctx context.Context, key string) error {
		_, err := r.Put(ctx, kvreq.PutOf(key))
		return err
	}
	require.NoError(t, put(ctx, "k")) // The first put loads the users into memory.
	r.resetAsyncCalls()
	require.NoError(t, put(ctx, "k"))
	r.requireAsyncCalls(t, 1)

	// Check that writes obey the CORRUPT and NOSPACE alarms.
	raised := s.Alarms.Current.Load()
	s.Alarms.Current.Store(&alarms.Set{Corrupt: true})
	requireRPC(t, rpctypes.ErrGRPCCorrupt, put(ctx, "k"))
	s.Alarms.Current.Store(raised)
	var err error
	for n := 0; err == nil; n++ {
		require.Less(t, n, 1000)
		err = put(ctx, fmt.Sprint(n))
	}
	requireRPC(t, rpctypes.ErrGRPCNoSpace, err)
	_, err = r.Txn(ctx, kvreq.KubeTxn("new", 0))
	requireRPC(t, rpctypes.ErrGRPCNoSpace, err)
	r.resetAsyncCalls()
	_, err = r.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("0")})
	require.NoError(t, err)
	r.requireAsyncCalls(t, 1)
}

// Asynchronous calls obey permissions.
func TestAsyncCallsObeyAuth(t *testing.T) {
	r := newAsyncRig(t, Config{BcryptCost: bcrypt.MinCost})
	s := r.server
	ctx := testContext(t)
	put := func(ctx context.Context, key string) error {
		_, err := r.Put(ctx, kvreq.PutOf(key))
		return err
	}
	// alice may change the key "a" until her role is revoked.
	conn := dial(t, r.addr)
	populate(t, s, pb.NewAuthClient(conn))
	login, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: "alice", Password: "alice"})
	require.NoError(t, err)
	alice := metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, login.Token)
	for range 2 { // The first round may have to load the users into memory.
		r.resetAsyncCalls()
		require.NoError(t, put(alice, "a"))
		_, err = r.Txn(alice, kvreq.KubeTxn("a", 0))
		require.NoError(t, err)
		_, err = r.DeleteRange(alice, &pb.DeleteRangeRequest{Key: []byte("a"), PrevKv: true})
		require.NoError(t, err)
	}
	r.requireAsyncCalls(t, 3)
	// If alice puts a key with a lease, the call needs its own goroutine. The server must wait for a linearizable read
	// to check her permission for the lease's keys.
	root := asRoot(ctx, t, pb.NewAuthClient(conn))
	lease, err := pb.NewLeaseClient(conn).LeaseGrant(root, &pb.LeaseGrantRequest{TTL: 600})
	require.NoError(t, err)
	_, err = r.Put(alice, &pb.PutRequest{Key: []byte("a"), Lease: lease.ID})
	require.NoError(t, err)
	r.requireAsyncCalls(t, 0)
	_, err = r.Put(root, &pb.PutRequest{Key: []byte("b"), Lease: lease.ID})
	require.NoError(t, err)
	r.requireAsyncCalls(t, 1)
	_, err = r.Put(alice, &pb.PutRequest{Key: []byte("a"), Lease: lease.ID})
	requireRPC(t, rpctypes.ErrGRPCPermissionDenied, err)
	refused := func(ctx context.Context, key string, want error) {
		t.Helper()
		requireRPC(t, want, put(ctx, key))
		_, err := r.Txn(ctx, kvreq.KubeTxn(key, 0))
		requireRPC(t, want, err)
		_, err = r.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(key)})
		requireRPC(t, want, err)
		_, err = r.Range(ctx, &pb.RangeRequest{Key: []byte(key)})
		requireRPC(t, want, err)
	}
	refused(alice, "b", rpctypes.ErrGRPCPermissionDenied)
	refused(ctx, "a", rpctypes.ErrGRPCUserEmpty)
	refused(metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, "x"), "a", rpctypes.ErrGRPCInvalidAuthToken)
	require.NoError(t, s.newAuthService().ChangeAuth(root, func(st *auth.State) ([]auth.Write, error) {
		return st.RevokePermission("a", []byte("a"), nil)
	}))
	refused(alice, "a", rpctypes.ErrGRPCPermissionDenied)
}

// asRoot returns a context that carries root's token as both outgoing and incoming metadata. So the context
// works for a client, and for a direct call inside the server.
func asRoot(ctx context.Context, t *testing.T, client pb.AuthClient) context.Context {
	t.Helper()
	login, err := client.Authenticate(ctx, &pb.AuthenticateRequest{Name: auth.Root, Password: auth.Root})
	require.NoError(t, err)
	md := metadata.Pairs(rpctypes.TokenFieldNameGRPC, login.Token)
	return metadata.NewIncomingContext(metadata.NewOutgoingContext(ctx, md), md)
}

// TestAsyncCallsTimeOut checks that calls end on time and free their seats even if the disk hangs. It covers both
// queued and proposed calls.
func TestAsyncCallsTimeOut(t *testing.T) {
	limiter, err := admission.New(admission.Config{MaxMutatingInflight: 4, MaxWait: 200 * time.Millisecond}) // Writes get three seats; the fourth is reserved for leases.
	require.NoError(t, err)
	// The timeout leaves the test enough time to cancel a call.
	r := newAsyncRig(t, Config{RequestTimeout: 4 * time.Second, Admission: limiter})
	free := func() bool {
		for range 3 {
			v := limiter.Arrive("", kvreq.PutOf("k"))
			defer v.Leave()
			if !v.Admitted() {
				return false
			}
		}
		return true
	}
	begin := func(ctx context.Context, key string) <-chan error {
		ended := make(chan error, 1)
		go func() {
			_, err := r.Put(ctx, kvreq.PutOf(key))
			ended <- err
		}()
		return ended
	}
	_, err = r.Put(testContext(t), kvreq.PutOf("before"))
	require.NoError(t, err)
	require.True(t, free())
	r.resetAsyncCalls()
	r.stuck.Store(true)

	// Start three calls, which take all seats. The first blocks in the log write, and the other two wait behind it.
	first := begin(t.Context(), "first")
	require.Eventually(t, func() bool { return r.asyncCalls.Load() == 1 && r.blocked.Load() }, 20*time.Second, time.Millisecond)
	ctx, cancel := context.WithCancel(t.Context())
	second := begin(ctx, "second")
	short, shortCancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer shortCancel()
	third := begin(short, "third")
	require.Eventually(t, func() bool { return r.asyncCalls.Load() == 3 }, 20*time.Second, time.Millisecond)
	require.False(t, free())
	// A further call waits for a seat until MaxWait.
	requireRPC(t, rpctypes.ErrGRPCRequestTooManyRequests, <-begin(t.Context(), "fourth"))
	leaves, leave := context.WithCancel(t.Context())
	fifth := begin(leaves, "fifth")
	require.Eventually(t, func() bool { return r.asyncCalls.Load() == 5 }, 20*time.Second, time.Millisecond)
	leave()
	// The fifth call may have timed out before it was cancelled.
	require.Contains(t, []codes.Code{codes.Canceled, codes.ResourceExhausted}, status.Code(<-fifth))
	cancel()
	require.Equal(t, codes.Canceled, status.Code(<-second))
	require.Equal(t, codes.DeadlineExceeded, status.Code(<-third))
	requireRPC(t, rpctypes.ErrGRPCTimeout, <-first)
	require.Eventually(t, free, 20*time.Second, time.Millisecond)

	// A client that disconnects leaks no seat.
	conn := dial(t, r.addr)
	gone := make(chan error, 1)
	go func() {
		_, err := pb.NewKVClient(conn).Put(t.Context(), kvreq.PutOf("gone"))
		gone <- err
	}()
	require.Eventually(t, func() bool { return !free() || r.asyncCalls.Load() == 6 }, 20*time.Second, time.Millisecond)
	require.NoError(t, conn.Close())
	require.Error(t, <-gone)
	require.Eventually(t, free, 20*time.Second, time.Millisecond)

	// Writes that were cancelled before their evaluation have no effect.
	r.release()
	require.Eventually(t, func() bool {
		resp, err := r.Range(testContext(t), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z"), KeysOnly: true})
		return err == nil && resp.Count == 2
	}, 20*time.Second, time.Millisecond)
	_, err = r.Put(testContext(t), kvreq.PutOf("z"))
	require.NoError(t, err)
	resp, err := r.Range(testContext(t), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("zz"), KeysOnly: true})
	require.NoError(t, err)
	require.Len(t, resp.Kvs, 3, "only the keys before, first and z may exist")
}

// Clients send far more calls than there are seats, and cancel some of them. Then the server stops. Every call must be
// answered.
func TestAsyncCallsUnderOverload(t *testing.T) {
	limiter, err := admission.New(admission.Config{MaxMutatingInflight: 4, MaxInflight: 4})
	require.NoError(t, err)
	r := newAsyncRig(t, Config{Admission: limiter})
	var clients sync.WaitGroup
	var stopping atomic.Bool
	var answered atomic.Int64
	for c := range 64 {
		kv := pb.KVClient(r)
		if c%4 == 0 {
			kv = pb.NewKVClient(dial(t, r.addr))
		}
		clients.Go(func() {
			mod := int64(0)
			for i := 0; !stopping.Load(); i++ {
				key := fmt.Sprint(c)
				ctx, cancel := context.WithCancel(testContext(t))
				givesUp := i%10 == 9
				if givesUp {
					time.AfterFunc(time.Duration(rand.IntN(3000))*time.Microsecond, cancel)
				}
				resp, err := kv.Txn(ctx, kvreq.KubeTxn(key, mod))
				if err == nil && !resp.Succeeded { // An earlier write took effect although it was cancelled.
					resp, err = kv.Txn(ctx, kvreq.KubeTxn(key, resp.Responses[0].GetResponseRange().Kvs[0].ModRevision))
				}
				if err == nil {
					assert.True(t, resp.Succeeded)
					mod = resp.Header.Revision
					var got *pb.RangeResponse
					if got, err = kv.Range(ctx, &pb.RangeRequest{Key: []byte(key)}); err == nil {
						assert.Equal(t, mod, got.Kvs[0].ModRevision)
						answered.Add(1)
					}
				}
				cancel()
				if !assert.True(t, err == nil || (givesUp && status.Code(err) == codes.Canceled) || stopping.Load(), "%v", err) {
					return
				}
			}
		})
	}
	// The time limit is for a standstill, so that a slow machine passes.
	for want := int64(100); want <= 5000; want += 100 {
		require.Eventually(t, func() bool { return answered.Load() > want }, time.Minute, time.Millisecond)
	}
	stopping.Store(true)
	r.server.Stop(testContext(t))
	clients.Wait()
	for _, req := range []any{kvreq.PutOf("k"), &pb.RangeRequest{Key: []byte("k")}} {
		for range 2 {
			v := limiter.Arrive("", req)
			defer v.Leave()
			require.True(t, v.Admitted(), "a seat was not released")
		}
	}
}

// A call obeys a CORRUPT alarm that was raised while it waited for a seat.
func TestCorruptAlarmWhileQueued(t *testing.T) {
	get := &pb.RangeRequest{Key: []byte("k")}
	for name, c := range map[string]struct {
		method    string
		req, resp any
		isSuspect bool
		want      error
	}{
		"put":              {pb.KV_Put_FullMethodName, kvreq.PutOf("k"), new(pb.PutResponse), false, rpctypes.ErrGRPCCorrupt},
		"txn":              {pb.KV_Txn_FullMethodName, kvreq.KubeTxn("k", 0), new(pb.TxnResponse), false, rpctypes.ErrGRPCCorrupt},
		"delete":           {pb.KV_DeleteRange_FullMethodName, &pb.DeleteRangeRequest{Key: get.Key}, new(pb.DeleteRangeResponse), false, rpctypes.ErrGRPCCorrupt},
		"get":              {pb.KV_Range_FullMethodName, get, new(pb.RangeResponse), false, nil},
		"get on a suspect": {pb.KV_Range_FullMethodName, get, new(pb.RangeResponse), true, rpctypes.ErrGRPCCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			l := limiter(t, time.Minute)
			r := newAsyncRig(t, Config{Admission: l}, func(s *Server) { s.Users.Current() })
			ctx := testContext(t)
			conn := dial(t, r.addr)
			before := r.member.Revision()
			var seats []admission.Visit
			for v := l.Arrive(c.method, c.req); v.Admitted(); v = l.Arrive(c.method, c.req) {
				seats = append(seats, v)
				require.Less(t, len(seats), 100)
			}
			ended := make(chan error, 1)
			go func() { ended <- conn.Invoke(ctx, c.method, c.req, c.resp) }()
			require.Eventually(t, func() bool { return r.asyncCalls.Load() == 1 }, 20*time.Second, time.Millisecond)

			raised := alarm.Alarm{Kind: alarm.Corrupt, Member: 99}
			if c.isSuspect {
				raised.Member = r.server.MemberID
			}
			require.True(t, r.server.Alarms.Raise(ctx, raised))
			r.server.Alarms.Load()
			for i := range seats {
				seats[i].Leave()
			}
			requireRefusal(t, c.want, <-ended)
			require.Equal(t, before, r.member.Revision())
		})
	}
}
