package member

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
)

// env holds the configuration, identity and lifetime that all parts of a member share.
type env struct {
	cfg Config
	// id is set once the data directory has been opened.
	id      Identity
	metrics *metrics
	// began is the time at which this process started the member.
	began time.Time

	// stopCtx ends when the member stops or fails.
	stopCtx context.Context
	stop    context.CancelFunc
	// workers counts the goroutines that must finish before the databases can be closed (see env.run and env.hold).
	workers sync.WaitGroup
	// startMu keeps new workers from starting once Member.close has begun to wait for the workers. Hold its read lock
	// while checking stopCtx and adding a worker.
	startMu sync.RWMutex
	failure atomic.Pointer[error]
	// failed is a channel that is closed once an error is stored in env.failure.
	failed chan struct{}
}

// run starts a worker goroutine whose context is cancelled when the member stops.
func (e *env) run(work func(context.Context)) {
	if !e.hold() {
		return
	}
	go func() {
		defer e.release()
		work(e.stopCtx)
	}()
}

// fail stops the member after an unrecoverable failure.
func (e *env) fail(err error) {
	damage := datadir.AsDamage(err, e.cfg.Dir)
	if damage != nil {
		err = damage
	}
	if !e.failure.CompareAndSwap(nil, &err) {
		return
	}
	close(e.failed)
	switch {
	case damage != nil:
		e.cfg.Logger.Error("stopping the member, because it cannot use its data", "error", damage.Cause)
	case errors.Is(err, ErrRemoved):
		e.cfg.Logger.Warn("stopping because this member was removed from the cluster; its data directory can be deleted", "data_dir", e.cfg.Dir)
	default:
		e.cfg.Logger.Error("stopping the member after a fatal error; acknowledged writes are safe", "error", err)
	}
	e.stop()
	if e.cfg.Fatal != nil {
		e.cfg.Fatal(err)
	}
}

// failIfDamaged stops the member if err means that one of its files is damaged. It returns err.
func (e *env) failIfDamaged(err error) error {
	if engine.IsDamage(err) {
		e.fail(err)
	}
	return err
}

// Err returns the failure that has stopped the member, or nil.
func (m *Member) Err() error { return m.err() }

func (e *env) err() error {
	if err := e.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// hold keeps the databases open until release is called. It returns false if the member has stopped. Pebble panics
// after Close, so a goroutine must call hold before it reads, unless env.run started that goroutine.
func (e *env) hold() bool {
	e.startMu.RLock()
	defer e.startMu.RUnlock()
	if e.stopCtx.Err() != nil {
		return false
	}
	e.workers.Add(1)
	return true
}

// release undoes [env.hold], so that the databases can be closed. Call it once after each successful call of hold.
func (e *env) release() { e.workers.Done() }

// withDatabases calls fn and keeps the databases open until fn returns. fn's context ends when the member stops.
func (e *env) withDatabases(ctx context.Context, fn func(context.Context) error) error {
	if !e.hold() {
		return group.ErrStopped
	}
	defer e.release()
	return fn(e.untilStop(ctx))
}

// untilStop is a context for long reads that check ctx.Err periodically. Its Err method returns group.ErrStopped once
// the member has stopped.
type untilStop struct {
	context.Context //nolint:containedctx // The type is itself a context.
	stop            context.Context
}

// Err implements context.Context.
func (c untilStop) Err() error {
	if c.stop.Err() != nil {
		return group.ErrStopped
	}
	return c.Context.Err()
}

func (e *env) untilStop(ctx context.Context) context.Context { return untilStop{ctx, e.stopCtx} }

// withRequestTimeout applies the request timeout to ctx, unless the request is exempt from it (see hasProgressTimeout).
func (e *env) withRequestTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if hasProgressTimeout(ctx) {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, e.requestTimeout(), group.ErrTimeout)
}

// requestTimeout returns etcd's request timeout: five seconds, plus two election timeouts to survive a leader change.
func (e *env) requestTimeout() time.Duration { return 5*time.Second + 2*e.cfg.electionTimeout() }

// cause returns group.ErrStopped if the member has stopped, and otherwise the reason why ctx has ended.
func (e *env) cause(ctx context.Context) error {
	if e.stopCtx.Err() != nil {
		return group.ErrStopped
	}
	return context.Cause(ctx)
}

// await waits until the channel is closed or the timeout has passed. It returns an error if ctx ends first.
func (e *env) await(ctx context.Context, changed <-chan struct{}, timeout time.Duration) error {
	return e.awaitEither(ctx, changed, nil, timeout)
}

// awaitEither is like await, but returns when either channel is closed.
func (e *env) awaitEither(ctx context.Context, a, b <-chan struct{}, timeout time.Duration) error {
	timer := e.cfg.Clock.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-a:
	case <-b:
	case <-timer.C():
	case <-ctx.Done():
		return e.cause(ctx)
	}
	return nil
}

// sleep returns after d, or when ctx ends.
func (e *env) sleep(ctx context.Context, d time.Duration) { _ = e.await(ctx, nil, d) }

// now returns the current time. It follows the monotonic clock, so it does not jump when the system time is set.
func (e *env) now() time.Time { return e.began.Add(e.cfg.Clock.Since(e.began)) }

// trace returns the request trace that ctx carries, or nil if the request is not traced.
func (e *env) trace(ctx context.Context) *tracing.Request {
	if !e.cfg.Traced {
		return nil
	}
	return tracing.From(ctx)
}
