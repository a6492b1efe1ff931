package gateway

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/service/servicetest"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/certs"
	"github.com/pebbledash/pebbledash/pkg/testing/kvreq"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

var (
	crowdDuration = flag.Duration("crowd", 0, "duration of TestCrowd; 0 means ten seconds, or three with -short")
	crowdSeed     = flag.Uint64("crowd-seed", 0, "seed of TestCrowd; 0 picks a new seed. An odd seed disables TLS and authentication")
)

// crowd is a test fixture with one server and many clients that act at random. The server has few seats, so many calls
// must wait.
type crowd struct {
	t       *testing.T
	server  *Server
	metrics *prometheus.Registry
	addr    string
	checker *historyChecker
	// identities are the clients' certificates.
	identities map[string]*tls.Config
	// noTLSOrAuth is set if TLS and authentication are disabled. The server then sends values from memory without
	// copying them.
	noTLSOrAuth bool
	// allowStalls is set in long test runs. Clients may then stop reading for so long that their lists lose their seats.
	allowStalls bool

	// maxSeenRevision is the greatest revision that any client has seen.
	maxSeenRevision atomic.Int64
	// roundStart is the revision at which the current round began.
	roundStart             atomic.Int64
	calls, failed, refused atomic.Int64
	failures               atomic.Int64
	// stopped is set once the server begins to stop.
	stopped atomic.Bool
}

// errorf reports a test failure. Only the first 20 failures are printed.
func (c *crowd) errorf(format string, args ...any) {
	if c.failures.Add(1) <= 20 {
		c.t.Errorf(format, args...)
	}
}

func (c *crowd) observeRevision(rev int64) {
	for {
		old := c.maxSeenRevision.Load()
		if old >= rev || c.maxSeenRevision.CompareAndSwap(old, rev) {
			return
		}
	}
}

// newCrowd starts a server for the named clients.
func newCrowd(t *testing.T, clients []string, plain bool) *crowd {
	t.Helper()
	c := &crowd{t: t, noTLSOrAuth: plain, metrics: prometheus.NewRegistry(), checker: newHistoryChecker(), identities: map[string]*tls.Config{}}
	authority, err := certs.New(t.TempDir(), "crowd")
	require.NoError(t, err)
	require.NoError(t, authority.Issue("server", "server", "127.0.0.1"))
	identity, err := tls.LoadX509KeyPair(authority.Path("server.crt"), authority.Path("server.key"))
	require.NoError(t, err)
	for _, name := range clients {
		c.identities[name], err = authority.Client(name)
		require.NoError(t, err)
	}

	const prefix = route.DefaultEtcdPrefix
	routes, err := route.Parse("events#events;leases#leases;pods#pods", prefix)
	require.NoError(t, err)
	resources, err := admission.ParseResourceLimits("pods#3,configmaps#5")
	require.NoError(t, err)
	limiter, err := admission.New(admission.Config{MaxInflight: 8, MaxMutatingInflight: 8, Resources: resources, Registerer: c.metrics})
	require.NoError(t, err)
	// The cache is small, so that it fills soon and slow watches read from the store.
	hub := watchcache.NewHub(watchcache.Config{
		Registerer: c.metrics, Resources: route.Prefix(prefix), WindowBytes: 4 << 20, PreviousBytes: 1 << 20, MaxBytes: 16 << 20,
	})
	t.Cleanup(hub.Close)
	var server atomic.Pointer[Server]
	m := servicetest.OpenMember(t, engine.OSFS(), func(table string) {
		if s := server.Load(); s != nil {
			s.RecordsChanged(table)
		}
	}, func(cfg *member.Config) {
		cfg.Dir = filepath.Join(t.TempDir(), "data")
		cfg.Routes = routes
		cfg.Events = hub
		cfg.WrapReader = hub.CachingReader
		cfg.Registerer = c.metrics
	})
	hub.Start(m, m.Closed())
	secure := &tls.Config{Certificates: []tls.Certificate{identity}, ClientCAs: authority.Anonymous().RootCAs, ClientAuth: tls.RequireAndVerifyClientCert}
	if plain {
		secure = nil
	}
	c.server, c.addr = serveTLS(t, Config{
		Hub: hub, Admission: limiter, Routes: routes, Registerer: c.metrics, Gatherer: c.metrics,
		ClientCertAuth: true, BcryptCost: bcrypt.MinCost, StreamWorkers: 16,
		Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError})),
	}, secure, m)
	server.Store(c.server)
	return c
}

// dial connects a client, using its certificate.
func (c *crowd) dial(client string) *crowdConn {
	cc := new(crowdConn)
	by := credentials.NewTLS(c.identities[client])
	if c.noTLSOrAuth {
		by = insecure.NewCredentials()
	}
	var err error
	cc.ClientConn, err = grpc.NewClient(c.addr, grpc.WithTransportCredentials(by),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil {
				return nil, err
			}
			s := &socket{Conn: conn}
			cc.socket.Store(s)
			return s, nil
		}))
	if err != nil {
		panic(err) // The address is always valid.
	}
	return cc
}

// populate creates the users, and enough objects for long lists.
func (c *crowd) populate() {
	t := c.t
	root := c.dial(auth.Root)
	defer root.Close()
	users := pb.NewAuthClient(root)
	kv := pb.NewKVClient(root)
	ctx, cancel := context.WithTimeout(t.Context(), crowdTimeout)
	defer cancel()
	must := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	may := func(role string, kind auth.PermissionType, at keyScope) {
		p := &auth.Permission{Type: kind}
		p.Key, p.End = at.keys()
		must(nil, c.server.newAuthService().ChangeAuth(ctx, func(st *auth.State) ([]auth.Write, error) { return st.GrantPermission(role, p) }))
	}
	for _, name := range slices.Sorted(maps.Keys(c.identities)) {
		must(users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}))
		if name != auth.Root {
			must(users.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
			for _, resource := range crowdResources {
				may(name, auth.ReadWrite, keyScope{resource, name, ""})
			}
			may(name, auth.ReadOnly, keyScope{"configmaps", "", ""})
		}
		must(users.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	if !c.noTLSOrAuth {
		must(users.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	}
	for i := range 10 {
		r := &pb.TxnRequest{}
		for j := range 100 {
			op := kvreq.Put(keyScope{"configmaps", "fill", fmt.Sprintf("%d-%d", i, j)}.String())
			op.GetRequestPut().Value = make([]byte, 4<<10)
			r.Success = append(r.Success, op)
		}
		must(kv.Txn(ctx, r))
	}
}

// follow watches all keys from the given revision, and records the events in c.checker. The returned function waits
// for the remaining events and stops the watch.
func (c *crowd) follow(from int64) (finish func()) {
	t := c.t
	root := c.dial(auth.Root)
	ctx, cancel := context.WithCancel(t.Context())
	stream, err := pb.NewWatchClient(root).Watch(ctx)
	require.NoError(t, err)
	require.NoError(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte("/registry/"), RangeEnd: []byte("/registry0"), StartRevision: from,
	}}}))
	var seen atomic.Int64
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			resp, err := stream.Recv()
			if err != nil || resp.Canceled {
				if ctx.Err() == nil {
					c.errorf("the watch of all keys failed: %v, %v", resp, err)
				}
				return
			}
			facts := make([]keyEvent, 0, len(resp.Events))
			for _, e := range resp.Events {
				facts = append(facts, keyEventOf(e))
			}
			c.checker.addEvents(facts...)
			if len(facts) > 0 {
				seen.Store(facts[len(facts)-1].rev)
			}
		}
	}()
	compacting := c.compact(ctx, root, &seen)
	return func() {
		resp, err := pb.NewKVClient(root).Put(testContext(t), kvreq.PutOf(keyScope{"configmaps", "fill", "last"}.String()))
		require.NoError(t, err)
		require.Eventually(t, func() bool { return seen.Load() >= resp.Header.Revision }, crowdTimeout, time.Millisecond, "the watch of all keys did not receive the last put")
		c.observeRevision(resp.Header.Revision)
		cancel()
		<-ended
		<-compacting
		require.NoError(t, root.Close())
	}
}

// compact periodically compacts old revisions until ctx ends. It never compacts beyond watchedRev.
func (c *crowd) compact(ctx context.Context, root *crowdConn, watchedRev *atomic.Int64) <-chan struct{} {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for last := int64(0); ; {
			select {
			case <-ctx.Done():
				return
			case <-clock.Real{}.After(2 * time.Second):
			}
			if rev := watchedRev.Load() - 1000; rev > last {
				if _, err := pb.NewKVClient(root).Compact(ctx, &pb.CompactionRequest{Revision: rev}); err != nil && ctx.Err() == nil {
					c.errorf("a compaction failed: %v", err)
				}
				last = rev
			}
		}
	}()
	return ended
}

// runQuietClient sends puts at a low rate until stopping is set. Every put must succeed.
func (c *crowd) runQuietClient(stopping *atomic.Bool) (worst time.Duration) {
	l := c.dial("quiet")
	defer l.Close()
	now := clock.Real{}.Now
	w := &worker{crowd: c, client: "quiet", name: "quiet", conn: l, modRevisions: map[keyScope]int64{}}
	for i := 0; !stopping.Load(); i++ {
		at := keyScope{"pods", "quiet", "k"}
		before := c.maxSeenRevision.Load()
		began := now()
		value := fmt.Append(nil, at, i)
		ctx, cancel := context.WithTimeout(c.t.Context(), crowdTimeout)
		resp, err := w.kv().Put(ctx, &pb.PutRequest{Key: []byte(at.String()), Value: value})
		if err == nil {
			err = w.recordWrite("put", at, resp.Header.Revision, before, value)
		}
		cancel()
		if err != nil {
			c.errorf("a put of the quiet client failed: %v", err)
			return worst
		}
		worst = max(worst, now().Sub(began))
		<-clock.Real{}.After(10 * time.Millisecond)
	}
	return worst
}

// waitCounts returns how many calls have waited for a seat, and how many calls gave up or were refused.
func (c *crowd) waitCounts() (all, givenUp int) {
	families, err := c.metrics.Gather()
	require.NoError(c.t, err)
	for _, f := range families {
		for _, m := range f.Metric {
			switch f.GetName() {
			case "pebbledash_flowcontrol_request_wait_duration_seconds":
				all += int(m.GetHistogram().GetSampleCount())
			case "pebbledash_flowcontrol_rejected_requests_total":
				givenUp += int(m.GetCounter().GetValue())
			}
		}
	}
	return all, givenUp
}

// busyReasons describes why the server is not idle. It lists unfinished calls, and each metric in idleMetrics that is
// not 0.
func (c *crowd) busyReasons(idleMetrics ...string) (list []string) {
	families, err := c.metrics.Gather()
	require.NoError(c.t, err)
	calls := 0.0
	for _, f := range families {
		for _, m := range f.Metric {
			n := m.GetGauge().GetValue()
			switch name := f.GetName(); {
			case name == "grpc_server_started_total":
				calls += m.GetCounter().GetValue()
			case name == "grpc_server_handled_total":
				calls -= m.GetCounter().GetValue()
			case slices.Contains(idleMetrics, name) && n != 0:
				list = append(list, fmt.Sprint(name, m.Label, " is ", n))
			}
		}
	}
	if calls != 0 {
		list = append(list, fmt.Sprint(calls, " calls have not ended"))
	}
	return list
}

// storeIdleMetrics lists the metrics that are 0 when the store is idle. The store may become idle later than the
// server, because it still finishes cancelled writes.
var storeIdleMetrics = []string{
	"etcd_server_proposals_pending",
	"pebbledash_group_inflight_bytes",
	"pebbledash_group_inflight_entries",
	"pebbledash_group_proposals_pending",
	"pebbledash_group_reads_pending",
	"pebbledash_reign_pending_crossings",
	"pebbledash_revline_held_bytes",
	"pebbledash_revline_outstanding_revisions",
	"pebbledash_revline_waiters",
}

// serverIdleMetrics lists the metrics that are 0 when the server has no clients.
var serverIdleMetrics = []string{
	"etcd_debugging_mvcc_pending_events_total",
	"etcd_debugging_mvcc_watch_stream_total",
	"etcd_debugging_mvcc_watcher_total",
	"pebbledash_current_inflight_requests",
	"pebbledash_flowcontrol_current_executing_requests",
	"pebbledash_flowcontrol_current_executing_seats",
	"pebbledash_flowcontrol_current_inqueue_bytes",
	"pebbledash_flowcontrol_current_inqueue_requests",
	"pebbledash_flowcontrol_current_limit_seats_used",
	"pebbledash_gateway_connections",
	"pebbledash_gateway_pending_connections",
}

// heap returns the live heap in MiB.
func heap() int {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // A sync.Pool is emptied only by the second collection.
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc >> 20)
}

// round lets all clients connect and disconnect for a while, and then checks their answers against the
// history.
func (c *crowd) round(seed uint64, clients map[string][]*worker, length time.Duration) {
	t := c.t
	finish := c.follow(c.maxSeenRevision.Load() + 1)
	c.roundStart.Store(c.maxSeenRevision.Load() + 1)
	var stopping atomic.Bool
	var worst time.Duration
	var all, quiet sync.WaitGroup
	quiet.Go(func() { worst = c.runQuietClient(&stopping) })
	end := clock.Real{}.Now().Add(length)
	for name, workers := range clients {
		rng := rand.New(rand.NewPCG(seed, workers[0].rng.Uint64()))
		all.Go(func() {
			for c.failures.Load() == 0 && (clock.Real{}).Now().Before(end) {
				c.runSession(name, rng, workers)
			}
		})
	}
	all.Wait()
	stopping.Store(true)
	quiet.Wait()
	finish()
	for _, verdict := range c.checker.verify() {
		c.errorf("%s", verdict)
	}
	c.waitIdle()
	t.Logf("%d calls, %d of them not answered, %d refused; a quiet client waited for %v at most; %d goroutines, %d MiB",
		c.calls.Swap(0), c.failed.Swap(0), c.refused.Swap(0), worst, runtime.NumGoroutine(), heap())
}

// stop stops the server while all clients are connected and some of them are not reading.
func (c *crowd) stop(clients map[string][]*worker) {
	var all sync.WaitGroup
	for name, workers := range clients {
		rng := rand.New(rand.NewPCG(workers[0].rng.Uint64(), 0))
		all.Go(func() {
			for !c.stopped.Load() {
				c.runSession(name, rng, workers)
			}
		})
	}
	<-clock.Real{}.After(time.Second)
	c.stopped.Store(true)
	const patience = 3 * time.Second
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	began := clock.Real{}.Now()
	c.server.Stop(ctx)
	took := clock.Real{}.Since(began)
	if took > crowdTimeout/2 {
		c.errorf("the server had %v to stop, and took %v", patience, took)
	}
	all.Wait()
	if left := c.busyReasons(serverIdleMetrics...); len(left) > 0 {
		c.errorf("the server has stopped, but:\n%s", strings.Join(left, "\n"))
	}
	c.waitIdle()
	c.t.Logf("stopped in %v", took)
}

func (c *crowd) waitIdle() {
	all := slices.Concat(serverIdleMetrics, storeIdleMetrics)
	var left []string
	if !pollUntil(func() bool { left = c.busyReasons(all...); return len(left) == 0 }) {
		c.errorf("the server has no clients, but is busy with:\n%s", strings.Join(left, "\n"))
	}
}

func pollUntil(done func() bool) bool {
	for range int(crowdTimeout / (10 * time.Millisecond)) {
		if done() {
			return true
		}
		<-clock.Real{}.After(10 * time.Millisecond)
	}
	return false
}

// TestCrowd runs clients that act and disconnect at random. It checks that all calls end, all answers are correct, and
// nothing leaks.
func TestCrowd(t *testing.T) {
	length := *crowdDuration
	seed := *crowdSeed
	if length == 0 {
		length = 10 * time.Second
		if testing.Short() {
			length = 3 * time.Second
		}
	}
	if seed == 0 {
		seed = seeds.First()
	}
	t.Logf("go test ./gateway -run TestCrowd -args -crowd %v -crowd-seed %d", length, seed)
	const (
		clients = 12
		workers = 12
	)
	names := []string{auth.Root, "quiet"}
	for i := range clients {
		names = append(names, fmt.Sprintf("client%d", i))
	}
	c := newCrowd(t, names, seed%2 == 1)
	c.allowStalls = length >= time.Minute
	c.populate()
	all := map[string][]*worker{}
	for i, name := range names[2:] {
		for n := range workers {
			all[name] = append(all[name], &worker{
				crowd: c, client: name, name: fmt.Sprint(n), modRevisions: map[keyScope]int64{},
				rng: rand.New(rand.NewPCG(seed, uint64(1+i*workers+n))),
			})
		}
	}

	rounds := max(3, int(length/time.Minute))
	var goroutines, mib int
	for i := range rounds {
		c.round(seed+uint64(i), all, length/time.Duration(rounds))
		switch now := heap(); {
		case i == 0:
			goroutines = runtime.NumGoroutine()
			mib = now
		// A connection's goroutines exit shortly after it is closed.
		case !pollUntil(func() bool { return runtime.NumGoroutine() <= goroutines+20 }):
			t.Errorf("%d goroutines after the first round, and %d now", goroutines, runtime.NumGoroutine())
		case now > mib+64:
			t.Errorf("%d MiB after the first round, and %d now", mib, now)
		}
		if t.Failed() {
			return
		}
	}
	c.stop(all)
	waited, givenUp := c.waitCounts()
	t.Logf("%d calls have waited for a seat, %d of them were cancelled", waited, givenUp)
	require.Positive(t, givenUp)
}
