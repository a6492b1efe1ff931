package admission

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func newLimiter(t *testing.T, cfg Config) *Limiter {
	t.Helper()
	l, err := New(cfg)
	require.NoError(t, err)
	// After every test all seats and queues must be empty.
	t.Cleanup(func() {
		require.Zero(t, l.unseated.bytes)
		require.Empty(t, l.unseated.shares)
		for _, g := range l.allGates() {
			require.Zero(t, g.state.Load(), g.name)
			require.Zero(t, g.waitingBytes.Load(), g.name)
			require.Nil(t, g.fair.first(), g.name)
			for i := range g.fair.all {
				require.Zero(t, g.fair.all[i].executing, g.name)
				require.Zero(t, g.fair.all[i].seats, g.name)
				require.Zero(t, g.fair.all[i].waitingSeats, g.name)
			}
		}
		for _, r := range l.allResources() {
			for c := range r.counts {
				require.Zero(t, r.counts[c].executing.Load(), r.name)
				require.Zero(t, r.counts[c].seats.Load(), r.name)
				require.Zero(t, r.counts[c].waiting.Load(), r.name)
			}
		}
	})
	return l
}

// sleep takes no real time under synctest.
func sleep(d time.Duration) { <-clock.Real{}.After(d) }

// serve admits and runs a request, as the gateway does.
func serve(ctx context.Context, l *Limiter, req any, run func()) error {
	v := l.Arrive("", req)
	if !v.Admitted() {
		wait := v.Wait
		if rand.IntN(2) == 0 {
			wait = v.waitAsync
		}
		if err := wait(ctx, req); err != nil {
			return err
		}
	}
	defer v.Leave()
	run()
	return nil
}

// waitAsync is like Wait, but uses a Ticket the way the gateway's asynchronous calls do.
func (v *Visit) waitAsync(ctx context.Context, req any) (err error) {
	refused := make(chan error, 1)
	notified := make(chan struct{})
	maxWait := v.limiter.MaxWait()
	t := v.Ticket(notified)
	defer context.AfterFunc(ctx, func() {
		if t.Cancel(false) {
			refused <- ctx.Err()
		}
	})()
	defer time.AfterFunc(maxWait, func() {
		if t.Cancel(true) {
			refused <- rpctypes.ErrGRPCRequestTooManyRequests
		}
	}).Stop()
	t.Enqueue(ctx, req, func(tickets []*Ticket) {
		for _, t := range tickets {
			close(t.Caller.(chan struct{}))
		}
	})
	select {
	case err = <-refused:
	case <-notified:
		*v, err = t.Outcome()
	}
	return err
}

func withPeerAddr(ctx context.Context, address string) context.Context {
	return peer.NewContext(ctx, &peer.Peer{Addr: &net.TCPAddr{IP: net.ParseIP(address), Port: 1}})
}

func put(key string) *pb.PutRequest   { return &pb.PutRequest{Key: []byte(key)} }
func get(key string) *pb.RangeRequest { return &pb.RangeRequest{Key: []byte(key)} }
func listRequest(prefix string) *pb.RangeRequest {
	end := []byte(prefix)
	end[len(end)-1]++
	return &pb.RangeRequest{Key: []byte(prefix), RangeEnd: end}
}

func txn(key string, ops ...*pb.RequestOp) *pb.TxnRequest {
	return &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte(key)}}, Success: ops}
}

func putOp(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put(key)}}
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func deleteOp(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key)}}}
}

const leaseKey = "/registry/leases/kube-node-lease/a"

func TestClasses(t *testing.T) {
	quota := false
	l := newLimiter(t, Config{QuotaReached: func() bool { return quota }})
	for _, c := range []struct {
		req         any
		class, full Class
	}{
		{get("/registry/health"), Exempt, Exempt},
		{get("health"), Exempt, Exempt},
		{get("/registry/healthy"), ReadOnly, ReadOnly},
		{listRequest("/registry/health"), Lists, Lists},
		{&healthpb.HealthCheckRequest{}, Exempt, Exempt},
		{&pb.StatusRequest{}, Exempt, Exempt},
		{&pb.MemberListRequest{}, Exempt, Exempt},
		{&pb.LeaseRevokeRequest{}, Exempt, Exempt},
		{&pb.LeaseGrantRequest{}, Mutating, Mutating},
		{&pb.LeaseGrantRequest{TTL: 15}, Leases, Leases},
		{&pb.LeaseLeasesRequest{}, ReadOnly, ReadOnly},
		{&pb.HashKVRequest{}, ReadOnly, ReadOnly},
		{&pb.AuthenticateRequest{}, Passwords, Passwords},
		{&pb.AuthUserAddRequest{}, Passwords, Passwords},
		{&pb.AuthUserChangePasswordRequest{}, Passwords, Passwords},
		{&pb.AuthUserListRequest{}, Exempt, Exempt},

		{get("/registry/pods/a"), ReadOnly, ReadOnly},
		{listRequest("/registry/pods/"), Lists, Lists},
		{put("/registry/pods/a"), Mutating, Mutating},
		{&pb.CompactionRequest{}, Mutating, Exempt},
		{&pb.DeleteRangeRequest{Key: []byte("/registry/pods/a")}, Mutating, Exempt},

		{get(leaseKey), Leases, Leases},
		{put(leaseKey), Leases, Leases},
		{put("/registry/masterleases/a"), Leases, Leases},
		{&pb.RangeRequest{Key: []byte("/registry/leases")}, Leases, Leases},
		{listRequest("/registry/leases/"), Lists, Lists},
		{txn(leaseKey, putOp(leaseKey)), Leases, Leases},
		{txn(leaseKey, rangeOp(get(leaseKey))), Leases, Leases},
		{put("/registry/leasesx/a"), Mutating, Mutating},

		{txn("/registry/pods/a", putOp("/registry/pods/a")), Mutating, Mutating},
		{txn("/registry/pods/a", rangeOp(get("/registry/pods/a"))), ReadOnly, ReadOnly},
		{txn("/registry/pods/a", rangeOp(listRequest("/registry/pods/"))), Lists, Lists},
		{txn("/registry/pods/a", deleteOp("/registry/pods/a"), rangeOp(get("/registry/pods/a"))), Mutating, Exempt},
		{txn("/registry/pods/a", deleteOp("/registry/pods/a"), putOp("/registry/pods/b")), Mutating, Mutating},
		{txn("/registry/pods/a", deleteOp("/registry/pods/a"), rangeOp(listRequest("/registry/pods/"))), Mutating, Mutating},
		{&pb.TxnRequest{}, ReadOnly, ReadOnly},
	} {
		quota = false
		call := l.classify("", c.req)
		require.Equal(t, c.class, call.class, "%T %v", c.req, c.req)
		quota = true
		call = l.classify("", c.req)
		require.Equal(t, c.full, call.class, "%T %v, when the quota is reached", c.req, c.req)
	}
}

// The limit on concurrent password checks must follow the number of CPUs, even if GOMAXPROCS is higher.
func TestPasswordSeats(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(8 * runtime.NumCPU()))
	require.EqualValues(t, max(1, runtime.NumCPU()/4), newLimiter(t, Config{}).gates[Passwords].limit)
}

func TestResources(t *testing.T) {
	l := newLimiter(t, Config{})
	for key, want := range map[string]string{
		"/registry/pods/default/a":                           "pods",
		"/registry/pods/":                                    "pods",
		"/registry/pods":                                     "pods",
		"/registry/podtemplates/a":                           "podtemplates",
		"/registry/services/specs/default/a":                 "services/specs",
		"/registry/services/endpoints/":                      "services/endpoints",
		"/registry/example.com/widgets/default/a":            "example.com/widgets",
		"/registry/apiextensions.k8s.io/x":                   "apiextensions.k8s.io/x",
		"/registry/":                                         otherName,
		"/registry":                                          otherName,
		"/elsewhere/pods/a":                                  otherName,
		"/registry/\xff/a":                                   otherName,
		"/registry/A/a":                                      otherName,
		"/registry/" + strings.Repeat("a", 200) + "/default": otherName,
	} {
		require.Equal(t, want, l.resourceOf([]byte(key)).name, key)
	}
	for i := range 2 * maxResources {
		l.resourceOf(fmt.Appendf(nil, "/registry/r%d/a", i))
	}
	require.Len(t, *l.resources.Load(), maxResources)
	require.Equal(t, otherName, l.resourceOf([]byte("/registry/one-more/a")).name)
	require.Equal(t, "pods", l.resourceOf([]byte("/registry/pods/a")).name)

	root, err := New(Config{Prefix: "/"})
	require.NoError(t, err)
	require.Equal(t, "pods", root.resourceOf([]byte("/pods/a")).name)
	require.True(t, root.isHealth([]byte("/health")))
}

func TestParseResourceLimits(t *testing.T) {
	for _, text := range []string{"events#0", "events#-1", "events#1048577"} {
		_, err := ParseResourceLimits(text)
		require.ErrorContains(t, err, "must be a number between 1 and 1048576", text)
	}
}

// The number of running requests never exceeds the number of seats.
func TestLimitsHold(t *testing.T) {
	limits, err := ParseResourceLimits("events#3,nodes#2")
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxInflight: 12, MaxMutatingInflight: 16, Resources: limits})
		var inside, most [8]atomic.Int64
		want := [8]int64{3, 2, 12, 4, 6, 6}
		reqs := [8]any{
			put("/registry/events/a"), get("/registry/minions/a"), put("/registry/pods/a"),
			put(leaseKey), get("/registry/pods/a"), listRequest("/registry/small/"),
		}
		l.resourceOf([]byte("/registry/small/")).wholeEstimate.record(1, 1, 1)
		var all sync.WaitGroup
		for i := range 6 {
			for range 100 {
				all.Go(func() {
					require.NoError(t, serve(t.Context(), l, reqs[i], func() {
						n := inside[i].Add(1)
						for old := most[i].Load(); n > old && !most[i].CompareAndSwap(old, n); old = most[i].Load() {
						}
						sleep(time.Duration(1+rand.IntN(5)) * time.Millisecond)
						inside[i].Add(-1)
					}))
				})
			}
		}
		all.Wait()
		for i := range 6 {
			// Events and pods compete for the same write seats, so one kind of request might never reach its own limit.
			// That is why the test does not require the peak to equal the limit.
			require.LessOrEqual(t, most[i].Load(), want[i], "%T", reqs[i])
			require.GreaterOrEqual(t, most[i].Load(), min(want[i], 3)-1, "seats were left empty: %v", reqs[i])
		}
	})
}

// A flooding client delays a polite client by only a few requests. The polite client sends one request at a time.
func TestFairness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxInflight: 1, MaxMutatingInflight: 8, MaxWait: time.Hour})
		const took = 10 * time.Millisecond
		var flood, polite atomic.Int64
		var stop atomic.Bool
		var all sync.WaitGroup
		for range 600 {
			all.Go(func() {
				for !stop.Load() {
					require.NoError(t, serve(withPeerAddr(t.Context(), "192.0.2.1"), l, put("/registry/pods/a"), func() {
						sleep(took)
						flood.Add(1)
					}))
				}
			})
		}
		synctest.Wait()
		var longest time.Duration
		for range 50 {
			began := clock.Real{}.Now()
			require.NoError(t, serve(withPeerAddr(t.Context(), "192.0.2.2"), l, put("/registry/pods/a"), func() { sleep(took) }))
			longest = max(longest, time.Since(began))
			polite.Add(1)
		}
		stop.Store(true)
		all.Wait()
		// The 600 flooding requests share 6 seats. With a single queue, the polite client would wait behind all of
		// them, for 100 times the duration of a request.
		require.LessOrEqual(t, longest, 8*took)
		require.Greater(t, flood.Load(), 4*polite.Load())
	})
}

// disjointClients returns two clients that share no queue for the given resource.
func disjointClients(ctx context.Context, l *Limiter, resource string) [2]context.Context {
	hand := func(ctx context.Context) (mask uint64) {
		dealer.Deal(l.flowOf(resource, clientOf(ctx)), func(i int) { mask |= 1 << i })
		return mask
	}
	first := withPeerAddr(ctx, "192.0.2.0")
	for i := 1; ; i++ {
		if other := withPeerAddr(ctx, fmt.Sprintf("192.0.2.%d", i)); hand(first)&hand(other) == 0 {
			return [2]context.Context{first, other}
		}
	}
}

// Two greedy clients get equal shares of seat time, rather than equal numbers of requests.
func TestFairTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxMutatingInflight: 8, MaxWait: time.Hour})
		clients := disjointClients(t.Context(), l, "pods")
		var had [2]atomic.Int64
		var all sync.WaitGroup
		began := clock.Real{}.Now()
		for i, took := range []time.Duration{time.Millisecond, 20 * time.Millisecond} {
			for range 300 {
				all.Go(func() {
					for time.Since(began) < 10*time.Second {
						require.NoError(t, serve(clients[i], l, put("/registry/pods/a"), func() {
							sleep(took)
							if time.Since(began) < 10*time.Second { // Requests that still wait at the end are served, but not counted.
								had[i].Add(int64(took))
							}
						}))
					}
				})
			}
		}
		all.Wait()
		require.InEpsilon(t, had[0].Load(), had[1].Load(), 0.1)
	})
}

// Fair queuing charges a client the estimated duration of each request, and refunds any excess afterwards. After a
// stall, the estimates are far too high. The large refunds must not let a flooding client overtake the others.
func TestFairAfterStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxMutatingInflight: 200, MaxWait: time.Hour})
		clients := disjointClients(t.Context(), l, "pods")
		const took = 10 * time.Millisecond
		var stall, stop atomic.Bool
		var all sync.WaitGroup
		for range 900 {
			all.Go(func() {
				for !stop.Load() {
					require.NoError(t, serve(clients[0], l, put("/registry/pods/a"), func() {
						sleep(took)
						if stall.Load() {
							sleep(3 * time.Second)
						}
					}))
				}
			})
		}
		sleep(10*took + took/2)
		stall.Store(true)
		sleep(time.Second)
		stall.Store(false)
		sleep(2*time.Second + took) // The stalled requests have just finished.
		var longest time.Duration
		for range 20 {
			began := clock.Real{}.Now()
			require.NoError(t, serve(clients[1], l, put("/registry/pods/a"), func() { sleep(took) }))
			longest = max(longest, time.Since(began))
		}
		stop.Store(true)
		all.Wait()
		require.LessOrEqual(t, longest, 8*took)
	})
}

// A slow, wide list delays its queue for a long time. A client that shares this queue uses its other queues instead.
func TestFairAfterWideList(t *testing.T) {
	const (
		seats      = 50
		wideFlow   = 0
		narrowFlow = 20 * numQueues
	)
	clk := clock.NewManual(time.Unix(0, 0))
	g := newGate("lists", seats, clk)
	var h Handoff
	require.True(t, g.tryEnter(1))
	wide := &waiter{seats: seats}
	require.Equal(t, admitted, g.enqueue(wide, &arrival{flow: wideFlow}, &h))
	shared := wide.queue
	require.Contains(t, dealer.DealIntoHand(narrowFlow, nil), shared.number)
	requireAvoided := func(when string) {
		t.Helper()
		for range seats {
			w := &waiter{seats: 1}
			require.Equal(t, admitted, g.enqueue(w, &arrival{flow: narrowFlow}, &h))
			require.NotNil(t, w.queue, "the request must wait")
			require.NotEqual(t, shared.number, w.queue.number, when)
		}
	}
	requireAvoided("while the list waits")
	g.leave(1, queueCharge{}, &h)
	require.EqualValues(t, seats, shared.seats)
	requireAvoided("while the list runs")
	clk.Advance(3 * time.Second)
	g.leave(seats, wide.charge, &h)
	requireAvoided("after the list")
}

// A flood of large requests leaves room in the queues for other clients.
func TestFairBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxInflight: 8, MaxMutatingInflight: 8, MaxWait: time.Hour})
		clients := disjointClients(t.Context(), l, "pods")
		release := fill(t, l)
		big := put("/registry/pods/a")
		big.Value = make([]byte, 1<<20)
		var refused [2]atomic.Int64
		var all sync.WaitGroup
		for i, requests := range []int{100, 1} {
			for range requests {
				all.Go(func() {
					if serve(clients[i], l, big, func() {}) != nil {
						refused[i].Add(1)
					}
				})
			}
			synctest.Wait()
		}
		release()
		all.Wait()
		require.Positive(t, refused[0].Load(), "the flood did not fill the queues")
		require.Zero(t, refused[1].Load())
	})
}

// fill occupies all read and write seats. The returned function frees them.
func fill(t *testing.T, l *Limiter) (release func()) {
	t.Helper()
	var visits []Visit
	for _, req := range []any{put("/registry/pods/a"), get("/registry/pods/a"), listRequest("/registry/pods/"), put(leaseKey)} {
		for {
			v := l.Arrive("", req)
			if !v.Admitted() {
				break
			}
			visits = append(visits, v)
		}
	}
	return func() {
		for i := range visits {
			visits[i].Leave()
		}
	}
}

func TestRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxInflight: 8, MaxMutatingInflight: 8, MaxWait: time.Second})
		release := fill(t, l)
		began := clock.Real{}.Now()
		err := serve(t.Context(), l, put("/registry/pods/a"), func() { t.Error("the request was admitted") })
		require.ErrorIs(t, err, rpctypes.ErrGRPCRequestTooManyRequests)
		require.Equal(t, time.Second, time.Since(began))

		// A wait also ends if the client's deadline comes before MaxWait.
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		err = serve(ctx, l, put("/registry/pods/a"), func() { t.Error("the request was admitted") })
		require.ErrorIs(t, err, context.DeadlineExceeded)

		// The queues of one flow can hold exactly this many requests.
		const many = handSize * queueLength
		var refused atomic.Int64
		var all sync.WaitGroup
		for range many + 100 {
			all.Go(func() {
				began := clock.Real{}.Now()
				err := serve(t.Context(), l, put("/registry/pods/a"), func() {})
				if time.Since(began) == 0 && errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
					refused.Add(1)
				}
			})
		}
		all.Wait()
		require.Equal(t, int64(100), refused.Load())

		// Large requests reach maxWaitingBytes before the queues are full.
		big := put("/registry/pods/a")
		big.Value = make([]byte, maxWaitingBytes/2)
		for range 3 {
			all.Go(func() {
				began := clock.Real{}.Now()
				if err := serve(t.Context(), l, big, func() {}); time.Since(began) == 0 && err != nil {
					refused.Add(1)
				}
			})
		}
		all.Wait()
		require.Equal(t, int64(102), refused.Load())
		release()
	})
}

// Exempt requests are admitted even when all seats are taken.
func TestExempt(t *testing.T) {
	l := newLimiter(t, Config{MaxInflight: 4, MaxMutatingInflight: 4})
	defer fill(t, l)()
	for _, req := range []any{
		get("/registry/health"), get("health"), &healthpb.HealthCheckRequest{}, &pb.StatusRequest{},
		&pb.MemberListRequest{}, &pb.LeaseRevokeRequest{},
	} {
		v := l.Arrive("", req)
		require.True(t, v.Admitted(), "%T", req)
		v.Leave()
	}
}

// Some seats are reserved for writing Lease objects. A flood of other requests cannot take them.
func TestSeatsReservedForLeases(t *testing.T) {
	l := newLimiter(t, Config{MaxInflight: 20, MaxMutatingInflight: 10})
	var visits []Visit
	for _, req := range []any{put("/registry/events/a"), get("/registry/pods/a"), listRequest("/registry/pods/")} {
		for v := l.Arrive("", req); v.Admitted(); v = l.Arrive("", req) {
			visits = append(visits, v)
		}
	}
	for range 2 {
		v := l.Arrive("", txn(leaseKey, putOp(leaseKey)))
		require.True(t, v.Admitted())
		visits = append(visits, v)
	}
	v := l.Arrive("", txn(leaseKey, putOp(leaseKey)))
	require.False(t, v.Admitted())
	for i := range visits {
		visits[i].Leave()
	}
}

// While a request waits, no other request bypasses the queues, even if seats are free.
func TestQueuesAreNotBypassed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxInflight: 80})
		require.Equal(t, 10, l.maxWidth)
		l.resourceOf([]byte("/registry/pods/")).wholeEstimate.record(1000, 1000, 1<<30) // Make this list take the most seats possible.
		l.resourceOf([]byte("/registry/nodes/")).wholeEstimate.record(1, 1, 1)
		wide := listRequest("/registry/pods/")
		narrow := listRequest("/registry/nodes/")
		var inside []Visit
		for range 3 {
			inside = append(inside, l.Arrive("", wide))
		}
		for range 5 {
			inside = append(inside, l.Arrive("", narrow))
		}
		for i := range inside {
			require.True(t, inside[i].Admitted())
		}
		var mu sync.Mutex // guards order
		var order []string
		var waiting sync.WaitGroup
		arrive := func(name string, req any) {
			waiting.Go(func() {
				require.NoError(t, serve(t.Context(), l, req, func() {
					mu.Lock()
					defer mu.Unlock()
					order = append(order, name)
				}))
			})
			synctest.Wait()
		}
		arrive("wide", wide) // This list needs ten seats, but only five are free.
		arrive("narrow", narrow)
		require.Empty(t, order)
		inside[3].Leave()
		synctest.Wait()
		require.Empty(t, order)
		for i := range inside {
			inside[i].Leave()
		}
		waiting.Wait()
		require.ElementsMatch(t, []string{"wide", "narrow"}, order)
	})
}

// When a waiting request is cancelled, the requests behind it get the free seats.
func TestCancelWhileQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxInflight: 80})
		l.resourceOf([]byte("/registry/pods/")).wholeEstimate.record(1000, 1000, 1<<30)
		l.resourceOf([]byte("/registry/nodes/")).wholeEstimate.record(1, 1, 1)
		var inside []Visit
		for range 35 { // Take 35 of the 40 seats that lists may use.
			inside = append(inside, l.Arrive("", listRequest("/registry/nodes/")))
		}
		ctx, cancel := context.WithCancel(t.Context())
		var waiting sync.WaitGroup
		waiting.Go(func() {
			require.ErrorIs(t, serve(ctx, l, listRequest("/registry/pods/"), func() {}), context.Canceled)
		})
		synctest.Wait()
		came := false
		waiting.Go(func() {
			require.NoError(t, serve(t.Context(), l, listRequest("/registry/nodes/"), func() { came = true }))
		})
		synctest.Wait()
		require.False(t, came)
		cancel()
		synctest.Wait()
		require.True(t, came)
		waiting.Wait()
		for i := range inside {
			inside[i].Leave()
		}
	})
}

// Seats are released no matter how a request ends.
func TestSeatsAreReleased(t *testing.T) {
	limits, err := ParseResourceLimits("pods#2")
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxInflight: 4, MaxMutatingInflight: 4, Resources: limits, MaxWait: 50 * time.Millisecond})
		var all sync.WaitGroup
		for i := range 400 {
			all.Go(func() {
				defer func() { _ = recover() }()
				random := rand.New(rand.NewPCG(1, uint64(i)))
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(random.IntN(100))*time.Millisecond)
				defer cancel()
				key := []string{"/registry/pods/a", "/registry/events/a"}[random.IntN(2)]
				_ = serve(ctx, l, put(key), func() {
					sleep(time.Duration(random.IntN(10)) * time.Millisecond)
					if random.IntN(3) == 0 {
						panic("as if the handler had")
					}
				})
			})
		}
		all.Wait() // newLimiter's cleanup checks that all seats are free.
	})
}

// TestRandom runs concurrent requests on the real clock, for the race detector.
func TestRandom(t *testing.T) {
	limits, err := ParseResourceLimits("pods#3")
	require.NoError(t, err)
	l := newLimiter(t, Config{MaxInflight: 6, MaxMutatingInflight: 6, Resources: limits})
	var inside, served atomic.Int64
	var all sync.WaitGroup
	for i := range 64 {
		all.Go(func() {
			random := rand.New(rand.NewPCG(2, uint64(i)))
			for range 200 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(random.IntN(2000))*time.Microsecond)
				_ = serve(withPeerAddr(ctx, fmt.Sprintf("192.0.2.%d", i%4)), l, put("/registry/pods/a"), func() {
					if n := inside.Add(1); n > 3 {
						t.Errorf("%d requests run at once, over the limit of 3", n)
					}
					served.Add(1)
					inside.Add(-1)
				})
				cancel()
			}
		})
	}
	all.Wait()
	require.Positive(t, served.Load())
}

func TestWidth(t *testing.T) {
	l := newLimiter(t, Config{MaxInflight: 400})
	require.Equal(t, 50, l.maxWidth)
	width := func(r *pb.RangeRequest) int {
		v := l.Arrive("", r)
		require.True(t, v.Admitted())
		defer v.Leave()
		return int(v.width)
	}
	pods := listRequest("/registry/pods/")
	page := &pb.RangeRequest{Key: pods.Key, RangeEnd: pods.RangeEnd, Limit: 500}
	count := &pb.RangeRequest{Key: pods.Key, RangeEnd: pods.RangeEnd, CountOnly: true}
	keys := &pb.RangeRequest{Key: pods.Key, RangeEnd: pods.RangeEnd, KeysOnly: true}
	part := listRequest("/registry/pods/default/")
	require.Equal(t, unknownSeats, width(pods))
	require.Equal(t, 2, width(page))

	v := l.Arrive("", pods)
	v.RecordListSize(10_000, 10_000, 10_000<<10)
	v.Leave()
	require.Equal(t, 1+10_000<<10/seatBytes, width(pods)) // The list is now estimated at ten megabytes.
	require.Equal(t, 2, width(page))
	require.Equal(t, 2, width(count))
	require.Equal(t, 5, width(keys))
	require.Equal(t, unknownSeats, width(part)) // The size of a narrower range is estimated separately.

	for range 60 {
		v = l.Arrive("", keys)
		v.RecordListSize(10_000, 10_000, 10_000*50)
		v.Leave()
	}
	require.Equal(t, 1+10_000<<10/seatBytes, width(pods), "a list of keys says nothing about the size of the values")

	v = l.Arrive("", pods)
	v.RecordListSize(1_000_000, 10_000, 10_000<<10)
	v.Leave()
	require.Equal(t, 50, width(pods)) // 50 seats is the maximum for a list.
	for range 60 {
		v = l.Arrive("", pods)
		v.RecordListSize(1, 1, 100)
		v.Leave()
	}
	require.Equal(t, 1, width(pods))
	require.Equal(t, 1, width(get("/registry/pods/a")))
}

// nest wraps op in the given number of transactions, using their two branches in turn.
func nest(levels int, op *pb.RequestOp) *pb.TxnRequest {
	var r *pb.TxnRequest
	for i := range levels {
		r = &pb.TxnRequest{Success: []*pb.RequestOp{op}}
		if i%2 == 1 {
			r.Success, r.Failure = nil, r.Success
		}
		op = &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
	}
	return r
}

// Admission treats an operation in a nested transaction like the same operation in a flat transaction.
func TestNestedTransactions(t *testing.T) {
	const deepestValid = 128
	quota := false
	l := newLimiter(t, Config{MaxInflight: 400, MaxMutatingInflight: 200, QuotaReached: func() bool { return quota }})
	type outcome struct {
		class    Class
		resource string
		seats    int
	}
	arrive := func(r *pb.TxnRequest) outcome {
		v := l.Arrive("", r)
		defer v.Leave()
		return outcome{v.class, v.resource.name, int(v.width)}
	}
	pods := rangeOp(listRequest("/registry/pods/"))
	pod := "/registry/pods/a"
	v := l.Arrive("", pods.GetRequestRange())
	v.RecordListSize(1_000_000, 10_000, 10_000<<10)
	v.Leave()
	require.Equal(t, outcome{Lists, "pods", 50}, arrive(nest(2, pods)))

	for _, quota = range []bool{false, true} {
		for _, op := range []*pb.RequestOp{pods, rangeOp(get(pod)), putOp(pod), putOp(leaseKey), deleteOp(pod), {}} {
			for _, levels := range []int{2, 3, deepestValid} {
				require.Equal(t, arrive(nest(1, op)), arrive(nest(levels, op)), "%v in %d levels", op, levels)
			}
		}
	}

	// A transaction takes seats for all its lists, including nested ones. One nested put makes the whole transaction
	// count as a write.
	nodes := rangeOp(listRequest("/registry/minions/"))
	mixed := nest(2, nodes)
	mixed.Success = append(mixed.Success, nodes, nest(2, putOp(pod)).Failure[0])
	require.Equal(t, outcome{Mutating, "minions", 2 * unknownSeats}, arrive(mixed))
	require.Zero(t, testing.AllocsPerRun(10, func() { arrive(mixed) }))

	// Admission ignores operations beyond the nesting limit, because validation refuses such a transaction anyway.
	deep := nest(deepestValid+1, pods)
	require.Equal(t, outcome{Mutating, otherName, 1}, arrive(deep))
	deep.Success = append(deep.Success, nodes)
	require.Equal(t, outcome{Mutating, "minions", unknownSeats}, arrive(deep))
	require.Equal(t, ReadOnly, arrive(txn(pod, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{}})).class)
}

func TestNameOf(t *testing.T) {
	require.Equal(t, "192.0.2.7", nameOf(clientOf(withPeerAddr(t.Context(), "192.0.2.7"))))
	require.Empty(t, nameOf(clientOf(t.Context())))
	require.Empty(t, nameOf(&peer.Peer{}))
	require.Equal(t, "@", nameOf(&peer.Peer{Addr: &net.UnixAddr{Name: "@"}}))

	// The flow depends on the client's address and on the resource, but not on the client's port.
	l := newLimiter(t, Config{})
	seen := map[uint64]string{}
	for _, address := range []net.Addr{
		&net.TCPAddr{IP: net.ParseIP("192.0.2.7"), Port: 1}, &net.TCPAddr{IP: net.ParseIP("192.0.2.8"), Port: 1},
		&net.UnixAddr{Name: "@"}, nil,
	} {
		for _, resource := range []string{"pods", "events"} {
			p := &peer.Peer{Addr: address}
			flow := l.flowOf(resource, p)
			require.NotContains(t, seen, flow)
			seen[flow] = resource + nameOf(p)
		}
	}
	require.Contains(t, seen, l.flowOf("pods", &peer.Peer{Addr: &net.TCPAddr{IP: net.ParseIP("192.0.2.7"), Port: 2}}))
	require.Contains(t, seen, l.flowOf("pods", nil))
}

func TestMetricsAndDump(t *testing.T) {
	reg := prometheus.NewRegistry()
	limits, err := ParseResourceLimits("events#1")
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		l := newLimiter(t, Config{MaxInflight: 8, MaxMutatingInflight: 8, Resources: limits, Registerer: reg, MaxWait: time.Minute})
		v := l.Arrive("", put("/registry/events/a"))
		require.True(t, v.Admitted())
		var waiting sync.WaitGroup
		waiting.Go(func() {
			require.NoError(t, serve(withPeerAddr(t.Context(), "192.0.2.9"), l, put("/registry/events/b"), func() {}))
		})
		synctest.Wait()
		require.NoError(t, testutil.GatherAndCompare(reg, strings.NewReader(`
# HELP pebbledash_current_inflight_requests Requests that are currently executing, by kind.
# TYPE pebbledash_current_inflight_requests gauge
pebbledash_current_inflight_requests{request_kind="mutating"} 1
pebbledash_current_inflight_requests{request_kind="readOnly"} 0
# HELP pebbledash_flowcontrol_current_inqueue_requests Requests that are currently waiting in a queue.
# TYPE pebbledash_flowcontrol_current_inqueue_requests gauge
pebbledash_flowcontrol_current_inqueue_requests{priority_level="mutating",resource="events"} 1
`), "pebbledash_current_inflight_requests", "pebbledash_flowcontrol_current_inqueue_requests"))
		answer := httptest.NewRecorder()
		l.Handler().ServeHTTP(answer, httptest.NewRequest("GET", "/debug/flowcontrol/", nil))
		require.Contains(t, answer.Body.String(), "resource events")
		require.Contains(t, answer.Body.String(), "192.0.2.9")
		v.Leave()
		waiting.Wait()
	})
}

// Keys can be anything, and two series with the same labels would fail the whole scrape.
func TestMetricsHaveKubectlNames(t *testing.T) {
	reg := prometheus.NewRegistry()
	l := newLimiter(t, Config{MaxInflight: 8, MaxMutatingInflight: 8, Registerer: reg})
	for _, key := range []string{"minions/a", "nodes/a", "services/specs/a", "example.com/widgets/a", "widgets.example.com"} {
		require.NoError(t, serve(t.Context(), l, put("/registry/"+key), func() {}))
	}
	require.NoError(t, testutil.GatherAndCompare(reg, strings.NewReader(`
# HELP pebbledash_flowcontrol_dispatched_requests_total Requests that were admitted.
# TYPE pebbledash_flowcontrol_dispatched_requests_total counter
pebbledash_flowcontrol_dispatched_requests_total{priority_level="mutating",resource="nodes"} 1
pebbledash_flowcontrol_dispatched_requests_total{priority_level="mutating",resource="nodes/"} 1
pebbledash_flowcontrol_dispatched_requests_total{priority_level="mutating",resource="services"} 1
pebbledash_flowcontrol_dispatched_requests_total{priority_level="mutating",resource="widgets.example.com"} 1
pebbledash_flowcontrol_dispatched_requests_total{priority_level="mutating",resource="widgets.example.com/"} 1
`), "pebbledash_flowcontrol_dispatched_requests_total"))
}

func BenchmarkUncontended(b *testing.B) {
	l, err := New(Config{MaxInflight: 400, MaxMutatingInflight: 200})
	require.NoError(b, err)
	key := "/registry/pods/default/a"
	for name, req := range map[string]any{"get": get(key), "txn": txn(key, putOp(key)), "list": listRequest("/registry/pods/")} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				v := l.Arrive(pb.KV_Txn_FullMethodName, req)
				v.Leave()
			}
		})
	}
}

// BenchmarkContended runs more goroutines than there are seats, all for one client.
func BenchmarkContended(b *testing.B) {
	l, err := New(Config{MaxMutatingInflight: 4})
	require.NoError(b, err)
	ctx := withPeerAddr(b.Context(), "192.0.2.1")
	req := put("/registry/pods/default/a")
	b.ReportAllocs()
	b.SetParallelism(4)
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			_ = serve(ctx, l, req, func() {})
		}
	})
}

// A resource called "other" does not collide with the catch-all resource of that name in the metrics.
func TestResourceCalledOther(t *testing.T) {
	reg := prometheus.NewRegistry()
	l := newLimiter(t, Config{Registerer: reg, Prefix: "/registry"})
	for _, key := range []string{"/registry/other/a", "elsewhere"} {
		require.NoError(t, serve(t.Context(), l, &pb.PutRequest{Key: []byte(key)}, func() {}))
	}
	_, err := reg.Gather()
	require.NoError(t, err)
	limits, err := ParseResourceLimits("other#3")
	require.NoError(t, err)
	_, err = New(Config{Resources: limits})
	require.ErrorContains(t, err, "cannot set a limit for resource \"other\"")
}

// A huge Limit in a range request does not overflow the seat count.
func TestHugeRangeLimit(t *testing.T) {
	var e estimate
	for _, limit := range []int64{math.MaxInt64, math.MaxInt64 / 2, 1 << 53} {
		require.Greater(t, e.width(&pb.RangeRequest{Limit: limit}), unknownSeats, limit)
	}
	require.Equal(t, unknownSeats, e.width(&pb.RangeRequest{Limit: -1}))
}
