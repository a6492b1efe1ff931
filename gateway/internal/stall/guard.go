package stall

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// DefaultBudget is a call's time budget for waiting on its client. The call is ended when the budget runs out.
	DefaultBudget = time.Minute
	// Credit is added to the budget for each message, so that a slow but steady client can finish.
	Credit = 10 * time.Second
	// lagInterval is how often a waiting call tells its claim that the client lags.
	lagInterval = 500 * time.Millisecond
)

// ErrStalled ends a call that has used up its time budget.
var ErrStalled = status.Error(codes.DeadlineExceeded, "pebbledash: the client has stopped reading or sending")

// errEvicted has the code with which etcd's clients repeat their reads and resume their watches.
var errEvicted = status.Error(codes.Unavailable, "pebbledash: the client has stopped reading or is slow, and other requests need the memory; try again")

// Limits sets the conditions under which a [Guard] ends its call.
type Limits struct {
	// Method names the call in the log.
	Method string
	// Budget is the initial and the largest time that the call may spend waiting for its client. 0 means no limit.
	Budget time.Duration
	// Stopping is closed when the server begins to shut down. The guard then aborts the call. The channel is nil if the
	// call may keep running during a graceful shutdown.
	Stopping <-chan struct{}
	// IsMemoryWanted, if set, reports whether the call must end after Monitor.EvictAfter instead of using up its budget.
	IsMemoryWanted func() bool
	// MessageParts is the size of a long message, in parts of a list. The client has Monitor.EvictAfter for each.
	MessageParts int
	// Claim, if set, is the call's memory. A slow client can lose it; see [memory.Claim.Lag].
	Claim *memory.Claim
	// HoldsNothing is set if the claim is empty, so that it need not hear of a lag before the wait ends.
	HoldsNothing bool
	// Context, if set, ends the waits.
	Context context.Context //nolint:containedctx // It is the call's context.
}

// A Guard ends a call that has waited too long for its client.
type Guard struct {
	monitor *Monitor
	limits  Limits
	// left is the remainder of limits.Budget.
	left time.Duration
}

// SetClaim sets Limits.Claim, for a call that gets its memory after its guard.
func (g *Guard) SetClaim(c *memory.Claim) { g.limits.Claim = c }

// Wait runs fn, which blocks until the client reads or sends. It returns ErrStalled if the client takes too long.
func (g *Guard) Wait(fn func() error) error {
	done := make(chan error, 1)
	// This goroutine does not leak after a timeout: the handler then returns, gRPC closes the stream, and fn fails.
	go func() { done <- fn() }()
	return g.Await(done)
}

// Await is like Wait, for an outcome that arrives on a channel.
func (g *Guard) Await(done <-chan error) error {
	start := g.monitor.clock.Now()
	var timeout, checks, lags <-chan time.Time
	if g.limits.Budget > 0 {
		timer := g.monitor.clock.NewTimer(g.left)
		defer timer.Stop()
		timeout = timer.C()
	}
	if g.limits.IsMemoryWanted != nil {
		// The waits for memory use the real clock too.
		ticker := clock.Real{}.NewTicker(g.monitor.EvictAfter * time.Duration(max(g.limits.MessageParts, 1)))
		defer ticker.Stop()
		checks = ticker.C()
	}
	if g.limits.Claim != nil && !g.limits.HoldsNothing {
		ticker := clock.Real{}.NewTicker(lagInterval)
		defer ticker.Stop()
		lags = ticker.C()
	}
	var canceled <-chan struct{}
	if g.limits.Context != nil {
		canceled = g.limits.Context.Done()
	}
	lagSince := clock.Real{}.Now()
	mustEnd := func() bool {
		waited := clock.Real{}.Since(lagSince)
		lagSince = lagSince.Add(waited)
		return g.limits.Claim != nil && g.limits.Claim.Lag(waited)
	}
	for {
		select {
		case err := <-done:
			g.charge(g.monitor.clock.Since(start))
			if err == nil && mustEnd() && g.limits.Budget > 0 {
				return g.evict() // A call without a time budget gives its memory back after this message.
			}
			return err
		case <-lags:
			if mustEnd() {
				return g.evict()
			}
		case <-canceled:
			return g.limits.Context.Err()
		case <-g.limits.Stopping:
			return rpctypes.ErrGRPCStopped
		case <-timeout:
			g.monitor.Count(g.limits.Method)
			return ErrStalled
		case <-checks:
			if g.limits.IsMemoryWanted() {
				return g.evict()
			}
		}
	}
}

// AwaitParts waits for a message of several parts, which the transport frees one by one. sent delivers the outcome of
// the send, and freed a value for each part. The client earns [Credit] for each part.
//
// REQUIRES: all limits are set, except MessageParts and HoldsNothing.
func (g *Guard) AwaitParts(sent <-chan error, freed <-chan struct{}, parts, partBytes int) error {
	began := g.monitor.clock.Now()
	checks := clock.Real{}.NewTicker(g.monitor.EvictAfter)
	defer checks.Stop()
	timer := g.monitor.clock.NewTimer(g.left)
	defer timer.Stop()
	for parts > 0 || sent != nil {
		select {
		case err := <-sent:
			if err != nil {
				return err
			}
			sent = nil
		case <-freed:
			parts--
			now := g.monitor.clock.Now()
			g.charge(now.Sub(began))
			g.limits.Claim.Sent(partBytes)
			if g.limits.Claim.Lag(now.Sub(began)) {
				return g.evict()
			}
			began = now
			timer.Reset(g.left)
			checks.Reset(g.monitor.EvictAfter)
		case <-checks.C():
			if g.limits.IsMemoryWanted() {
				return g.evict()
			}
		case <-timer.C():
			g.monitor.Count(g.limits.Method)
			return ErrStalled
		case <-g.limits.Stopping:
			return rpctypes.ErrGRPCStopped
		case <-g.limits.Context.Done():
			return g.limits.Context.Err()
		}
	}
	return nil
}

// evict counts a call that ends because others need its memory, and returns its error.
func (g *Guard) evict() error {
	g.monitor.Count(g.limits.Method)
	return errEvicted
}

// WaitReady waits until m can take its next part. It returns an error if the client takes too long.
func (g *Guard) WaitReady(m *transport.LongMessage) error {
	return g.Wait(func() error {
		m.Wait()
		return nil
	})
}

// charge updates the remaining time after the client has read or sent a message.
func (g *Guard) charge(waited time.Duration) {
	g.left = min(g.limits.Budget, g.left-waited+Credit)
}
