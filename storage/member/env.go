package member

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/group"
)

// env has what all parts of a member share: its configuration, its identity and its lifetime.
type env struct {
	cfg Config
	// id is set when the data directory is open.
	id      Identity
	metrics *metrics
	// began is the clock's time when the member was made.
	began time.Time

	// stopCtx ends when the member stops or fails.
	stopCtx context.Context
	stop    context.CancelFunc
	// workers counts the goroutines of run and the users of hold.
	workers sync.WaitGroup
	// starting is read-locked to add a worker, and locked once after stopCtx has ended. No worker starts
	// after that.
	starting sync.RWMutex
	failure  atomic.Pointer[error]
	// failed is closed when failure is set.
	failed chan struct{}
}

// run starts a worker that ends with the member.
func (e *env) run(work func(context.Context)) {
	e.starting.RLock()
	defer e.starting.RUnlock()
	if e.stopCtx.Err() != nil {
		return
	}
	e.workers.Add(1)
	go func() {
		defer e.release()
		work(e.stopCtx)
	}()
}

// fail stops the member's work after a failure that it can't go on from.
func (e *env) fail(err error) {
	if !e.failure.CompareAndSwap(nil, &err) {
		return
	}
	close(e.failed)
	if errors.Is(err, ErrRemoved) {
		e.cfg.Logger.Warn("this member was removed from the cluster and stops; its data directory is of no more use", "data_dir", e.cfg.Dir)
	} else {
		e.cfg.Logger.Error("the member can not go on and stops; what was acknowledged is safe", "error", err)
	}
	e.stop()
	if e.cfg.Fatal != nil {
		e.cfg.Fatal(err)
	}
}

// Err returns what the member has failed of, nil if it has not.
func (m *Member) Err() error { return m.err() }

func (e *env) err() error {
	if err := e.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// hold keeps the databases from being closed until workers is told; false is that they
// are already. Pebble panics when a closed database is asked, so whoever reads and is not
// waited for in another way must hold them.
func (e *env) hold() bool {
	e.starting.RLock()
	defer e.starting.RUnlock()
	if e.stopCtx.Err() != nil {
		return false
	}
	e.workers.Add(1)
	return true
}

// release ends a hold.
func (e *env) release() { e.workers.Done() }

// reading calls fn, which reads the databases.
func (e *env) reading(ctx context.Context, fn func(context.Context) error) error {
	if !e.hold() {
		return group.ErrStopped
	}
	defer e.release()
	return fn(e.untilStop(ctx))
}

// untilStop is a context for long reads of the databases: who looks at its Err now and
// then ends with the member, and not only with the request.
type untilStop struct {
	context.Context //nolint:containedctx // It is one.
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

// bounded gives ctx the time that a request may take: etcd's, five seconds, and
// twice the election timeout so that it survives a change of the leader.
func (e *env) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	if isPatient(ctx) {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, e.requestTime(), group.ErrTimeout)
}

// requestTime is how long a request may take.
func (e *env) requestTime() time.Duration { return 5*time.Second + 2*e.cfg.electionTimeout() }

// cause is what has ended a context of bounded.
func (e *env) cause(ctx context.Context) error {
	if e.stopCtx.Err() != nil {
		return group.ErrStopped
	}
	return context.Cause(ctx)
}

// await waits for news, but no longer than limit. It returns an error if ctx ends first.
func (e *env) await(ctx context.Context, news <-chan struct{}, limit time.Duration) error {
	timer := e.cfg.Clock.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-news:
	case <-timer.C():
	case <-ctx.Done():
		return e.cause(ctx)
	}
	return nil
}

// sleep returns after d, or when ctx ends.
func (e *env) sleep(ctx context.Context, d time.Duration) {
	timer := e.cfg.Clock.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-ctx.Done():
	}
}

// now returns this member's time.
func (e *env) now() time.Time { return e.began.Add(e.cfg.Clock.Since(e.began)) }

// trace returns what to mark the steps of a request on, nil if it is not traced.
func (e *env) trace(ctx context.Context) *tracing.Request {
	if !e.cfg.Traced {
		return nil
	}
	return tracing.From(ctx)
}
