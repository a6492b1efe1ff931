package gateway

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/backuppb"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/throttle"
)

// Sending a list or a backup pins an old state of the store, so the server limits how long it waits for the client.

const (
	// maxStall is a call's time budget for waiting on its client. The call is ended when the budget runs out.
	maxStall = time.Minute
	// maxBackupStall replaces maxStall for backups. The backup client reads nothing while it waits for its bucket. The
	// value equals the timeout of one S3 request (storage/backup/s3).
	maxBackupStall = 5 * time.Minute
	// stallCredit is added to the budget for each message, so that a slow but steady client can finish.
	stallCredit = 10 * time.Second
	// evictAfter is how long a client may leave a message unread while other requests wait for the memory of its call.
	evictAfter = 5 * time.Second
	// lagInterval is how often a waiting call tells its claim that the client lags.
	lagInterval = 500 * time.Millisecond
)

// stallBudgets maps methods to their time budgets. These methods pin an old state of the store while they send an
// answer.
var stallBudgets = map[string]time.Duration{
	pb.KV_RangeStream_FullMethodName:          maxStall,
	pb.Maintenance_Snapshot_FullMethodName:    maxStall,
	backuppb.Backup_Create_FullMethodName:     maxBackupStall,
	backuppb.Backup_Changes_FullMethodName:    maxBackupStall,
	historypb.History_Versions_FullMethodName: maxStall,
}

var errStalled = status.Error(codes.DeadlineExceeded, "pebbledash: the client has stopped reading or sending")

// errEvicted has the code with which etcd's clients repeat their reads and resume their watches.
var errEvicted = status.Error(codes.Unavailable, "pebbledash: the client has stopped reading or is slow, and other requests need the memory; try again")

// stallMonitor counts and logs the calls that are ended because their client has stalled.
type stallMonitor struct {
	log         *slog.Logger
	clock       clock.Clock
	stalled     prometheus.Counter
	memory      *memory.Budget
	evictAfter  time.Duration
	logThrottle throttle.Throttle
}

// count records that a call of the given method was ended because its client stalled.
func (m *stallMonitor) count(method string) {
	m.stalled.Inc()
	if skipped, ok := m.logThrottle.Allow(m.clock.Now()); ok {
		m.log.Warn("ended a call because its client stopped reading or sending",
			slog.String("method", method), slog.Int("suppressed", skipped))
	}
}

// stallGuard ends a call that has waited too long for its client. Only the handler's goroutine may use the guard.
type stallGuard struct {
	monitor *stallMonitor
	method  string
	// budget is the initial and the largest value of stallGuard.left.
	budget time.Duration
	// left holds the remaining time that the call may spend waiting for its client. It is unlimited if budget is 0.
	left time.Duration
	// stopping is closed when the server begins to shut down. The guard then aborts the call. The channel is nil if the
	// call may keep running during a graceful shutdown.
	stopping <-chan struct{}
	// isMemoryWanted, if set, reports whether the call must end after evictAfter instead of using up its budget.
	isMemoryWanted func() bool
	// messageParts is the size of a long message, in parts of a list. The client has evictAfter for each.
	messageParts int
	// claim, if set, is the call's memory. A slow client can lose it; see [memory.Claim.Lag].
	claim *memory.Claim
	// holdsNothing is set if the claim is empty, so that it need not hear of a lag before the wait ends.
	holdsNothing bool
	// ctx, if set, ends the waits.
	ctx context.Context //nolint:containedctx // It is the call's context.
}

func (m *stallMonitor) newGuard(method string) stallGuard {
	return stallGuard{monitor: m, method: method, budget: maxStall, left: maxStall}
}

// guardedStream is a gRPC stream whose call is ended if it waits too long for its client.
type guardedStream struct {
	grpc.ServerStream
	stallGuard
}

func (m *stallMonitor) guardStream(method string, stream grpc.ServerStream) grpc.ServerStream {
	budget, ok := stallBudgets[method]
	if !ok {
		return stream
	}
	guard := stallGuard{monitor: m, method: method, budget: budget, left: budget}
	if method == pb.KV_RangeStream_FullMethodName && m.memory != nil {
		guard.isMemoryWanted = m.memory.HasSmallWaiters
	}
	return &guardedStream{stream, guard}
}

// guardKey is the key under which the context of a RangeStream call carries its *stallGuard.
type guardKey struct{}

// SendMsg implements grpc.ServerStream. NB: after an error, another goroutine might still be reading m.
func (s *guardedStream) SendMsg(m any) error {
	if r, ok := s.ServerStream.(transport.Readier); ok && r.Ready() {
		s.charge(0)
		return s.ServerStream.SendMsg(m)
	}
	return s.wait(func() error { return s.ServerStream.SendMsg(m) })
}

// RecvMsg implements grpc.ServerStream.
func (s *guardedStream) RecvMsg(m any) error {
	return s.wait(func() error { return s.ServerStream.RecvMsg(m) })
}

// wait runs fn, which blocks until the client reads or sends. It returns errStalled if the client takes too long.
func (g *stallGuard) wait(fn func() error) error {
	done := make(chan error, 1)
	// This goroutine does not leak after a timeout: the handler then returns, gRPC closes the stream, and fn fails.
	go func() { done <- fn() }()
	return g.await(done)
}

// await is like wait, for an outcome that arrives on a channel.
func (g *stallGuard) await(done <-chan error) error {
	start := g.monitor.clock.Now()
	var timeout, checks, lags <-chan time.Time
	if g.budget > 0 {
		timer := g.monitor.clock.NewTimer(g.left)
		defer timer.Stop()
		timeout = timer.C()
	}
	if g.isMemoryWanted != nil {
		ticker := clock.Real{}.NewTicker(g.monitor.evictAfter * time.Duration(max(g.messageParts, 1))) // The waits for memory use the real clock too.
		defer ticker.Stop()
		checks = ticker.C()
	}
	if g.claim != nil && !g.holdsNothing {
		ticker := clock.Real{}.NewTicker(lagInterval)
		defer ticker.Stop()
		lags = ticker.C()
	}
	var canceled <-chan struct{}
	if g.ctx != nil {
		canceled = g.ctx.Done()
	}
	lagSince := clock.Real{}.Now()
	mustEnd := func() bool {
		waited := clock.Real{}.Since(lagSince)
		lagSince = lagSince.Add(waited)
		return g.claim != nil && g.claim.Lag(waited)
	}
	for {
		select {
		case err := <-done:
			g.charge(g.monitor.clock.Since(start))
			if err == nil && mustEnd() && g.budget > 0 {
				return g.evict() // A call without a time budget gives its memory back after this message.
			}
			return err
		case <-lags:
			if mustEnd() {
				return g.evict()
			}
		case <-canceled:
			return g.ctx.Err()
		case <-g.stopping:
			return rpctypes.ErrGRPCStopped
		case <-timeout:
			g.monitor.count(g.method)
			return errStalled
		case <-checks:
			if g.isMemoryWanted() {
				return g.evict()
			}
		}
	}
}

// evict counts a call that ends because others need its memory, and returns its error.
func (g *stallGuard) evict() error {
	g.monitor.count(g.method)
	return errEvicted
}

// waitReady waits until m can take its next part. It returns an error if the client takes too long.
func (g *stallGuard) waitReady(m *transport.LongMessage) error {
	return g.wait(func() error {
		m.Wait()
		return nil
	})
}

// charge updates the remaining time after the client has read or sent a message.
func (g *stallGuard) charge(waited time.Duration) {
	g.left = min(g.budget, g.left-waited+stallCredit)
}
