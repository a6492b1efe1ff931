package node

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/internal/datadir"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// Config has the settings that all parts of a member share.
type Config struct {
	Clock  clock.Clock
	Logger *slog.Logger
	// TickInterval is the duration of a raft tick.
	TickInterval time.Duration
	// ElectionTicks is the election timeout in ticks.
	ElectionTicks int
	// DirPath is the directory of the member's files, as far as it is known before [Env.Identify].
	DirPath string
	// Traced is set if the contexts of requests may carry a tracing.Request.
	Traced bool
	// Fatal is called once, after a failure that stops the member. May be nil.
	Fatal func(error)
}

// Env holds the identity and the lifetime of a member.
type Env struct {
	Config
	// ID is set by [Env.Identify].
	ID identity.Identity
	// DataDisk and LogDisk hold the state and the raft log, and may be the same. They are set before any part is built, and
	// are nil without pacing.
	DataDisk, LogDisk *headroom.Disk

	// began is the time at which this process started the member.
	began time.Time
	// stopCtx ends when the member stops or fails.
	stopCtx context.Context
	stop    context.CancelFunc
	// workers counts the goroutines that must finish before the databases can be closed.
	workers sync.WaitGroup
	// startMu keeps new workers from starting once WaitForWorkers has begun. Hold its read lock
	// while checking stopCtx and adding a worker.
	startMu sync.RWMutex
	failure atomic.Pointer[error]
	// failed is closed once failure is set.
	failed    chan struct{}
	isDeleted atomic.Bool
}

// New begins the lifetime of a member. By default it uses the real clock, and logs nothing.
func New(cfg Config) *Env {
	cfg.Clock = cmp.Or[clock.Clock](cfg.Clock, clock.Real{})
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	e := &Env{Config: cfg, began: cfg.Clock.Now(), failed: make(chan struct{})}
	e.stopCtx, e.stop = context.WithCancel(context.Background())
	return e
}

// Identify records who the member is, and where its files are. The lifetime begins earlier, because the search for both
// can be stopped, and can fail. Call Identify once, before any part is built.
func (e *Env) Identify(id identity.Identity, dirPath string) {
	e.ID = id
	e.DirPath = dirPath
}

// Stop ends the member's lifetime.
func (e *Env) Stop() { e.stop() }

// StopCtx returns a context that ends when the member stops or fails.
func (e *Env) StopCtx() context.Context { return e.stopCtx }

// Failed returns a channel that is closed once [Env.Err] returns an error.
func (e *Env) Failed() <-chan struct{} { return e.failed }

// IsDeleted reports whether the state's files are known to be deleted.
func (e *Env) IsDeleted() bool { return e.isDeleted.Load() }

// SetDeleted sets the result of [Env.IsDeleted].
func (e *Env) SetDeleted(isDeleted bool) { e.isDeleted.Store(isDeleted) }

// Go is like [Env.Run], but starts the worker even if the member has stopped.
//
// REQUIRES: WaitForWorkers cannot return during the call, because it has not begun or another worker is running.
func (e *Env) Go(work func()) { e.workers.Go(work) }

// WaitForWorkers waits until no goroutine uses the databases.
//
// REQUIRES: Stop was called.
func (e *Env) WaitForWorkers() {
	e.startMu.Lock()
	e.startMu.Unlock() //nolint:staticcheck // The lock only waits for workers that are being started.
	e.workers.Wait()
}

// Run starts a worker goroutine whose context is cancelled when the member stops.
func (e *Env) Run(work func(context.Context)) {
	if !e.Hold() {
		return
	}
	go func() {
		defer e.Release()
		work(e.stopCtx)
	}()
}

// Fail stops the member after an unrecoverable failure.
func (e *Env) Fail(err error) {
	damage := datadir.AsDamage(err, e.DirPath)
	if damage != nil {
		err = damage
	}
	if !e.failure.CompareAndSwap(nil, &err) {
		return
	}
	close(e.failed)
	switch {
	case damage != nil:
		e.Logger.Error("stopping the member, because it cannot use its data", "error", damage.Cause)
	case errors.Is(err, peerapi.ErrRemoved):
		e.Logger.Warn("stopping because this member was removed from the cluster; move its data directory away, and keep it until "+
			"you have checked the cluster's data", "data_dir", e.DirPath)
	case e.isDeleted.Load(), errors.Is(err, fs.ErrNotExist):
		e.Logger.Error("stopping the member after a fatal error; files of its data directory were deleted", "error", err)
	default:
		e.Logger.Error("stopping the member after a fatal error; acknowledged writes are safe", "error", err)
	}
	e.Stop()
	if e.Fatal != nil {
		e.Fatal(err)
	}
}

// FailIfDamaged stops the member if err means that one of its files is damaged. It returns err.
func (e *Env) FailIfDamaged(err error) error {
	if engine.IsDamage(err) {
		e.Fail(err)
	}
	return err
}

// Err returns the failure that has stopped the member, or nil.
func (e *Env) Err() error {
	if err := e.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Hold keeps the databases open until Release is called. It returns false if the member has stopped. Pebble panics
// after Close, so a goroutine must call Hold before it reads, unless Env.Run started that goroutine.
func (e *Env) Hold() bool {
	e.startMu.RLock()
	defer e.startMu.RUnlock()
	if e.stopCtx.Err() != nil {
		return false
	}
	e.workers.Add(1)
	return true
}

// Release undoes [Env.Hold], so that the databases can be closed. Call it once after each successful call of Hold.
func (e *Env) Release() { e.workers.Done() }

// WithDatabases calls fn and keeps the databases open until fn returns. fn's context ends when the member stops.
func (e *Env) WithDatabases(ctx context.Context, fn func(context.Context) error) error {
	if !e.Hold() {
		return group.ErrStopped
	}
	defer e.Release()
	return fn(e.UntilStop(ctx))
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

// UntilStop returns a context whose Err method also reports that the member has stopped.
func (e *Env) UntilStop(ctx context.Context) context.Context { return untilStop{ctx, e.stopCtx} }

// WithRequestTimeout applies the request timeout to ctx, unless the request is exempt from it (see HasProgressTimeout).
func (e *Env) WithRequestTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if HasProgressTimeout(ctx) {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, e.RequestTimeout(), group.ErrTimeout)
}

// ElectionTimeout returns how long a follower waits for its leader.
func (e *Env) ElectionTimeout() time.Duration { return time.Duration(e.ElectionTicks) * e.TickInterval }

// RequestTimeout returns etcd's request timeout: five seconds, plus two election timeouts to survive a leader change.
func (e *Env) RequestTimeout() time.Duration { return 5*time.Second + 2*e.ElectionTimeout() }

// Cause returns group.ErrStopped if the member has stopped, and otherwise the reason why ctx has ended.
func (e *Env) Cause(ctx context.Context) error {
	if e.stopCtx.Err() != nil {
		return group.ErrStopped
	}
	return context.Cause(ctx)
}

// Await waits until the channel is closed or the timeout has passed. It returns an error if ctx ends first.
func (e *Env) Await(ctx context.Context, changed <-chan struct{}, timeout time.Duration) error {
	return e.AwaitEither(ctx, changed, nil, timeout)
}

// AwaitEither is like Await, but returns when either channel is closed.
func (e *Env) AwaitEither(ctx context.Context, a, b <-chan struct{}, timeout time.Duration) error {
	timer := e.Clock.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-a:
	case <-b:
	case <-timer.C():
	case <-ctx.Done():
		return e.Cause(ctx)
	}
	return nil
}

// Sleep returns after d, or when ctx ends.
func (e *Env) Sleep(ctx context.Context, d time.Duration) { _ = e.Await(ctx, nil, d) }

// Now returns the current time. It follows the monotonic clock, so it does not jump when the system time is set.
func (e *Env) Now() time.Time { return e.began.Add(e.Uptime()) }

// Uptime returns how long ago this process started the member.
func (e *Env) Uptime() time.Duration { return e.Clock.Since(e.began) }

// Trace returns the request trace that ctx carries, or nil if the request is not traced.
func (e *Env) Trace(ctx context.Context) *tracing.Request {
	if !e.Traced {
		return nil
	}
	return tracing.From(ctx)
}

// progressTimeoutKey marks the context of a request that may delete many keys. Such a request times out only if the
// sequencer stops making progress. A fixed timeout could report a failure for a delete that later succeeds.
type progressTimeoutKey struct{}

// HasProgressTimeout reports whether the request's timeout is extended while the sequencer makes progress.
func HasProgressTimeout(ctx context.Context) bool { return ctx.Value(progressTimeoutKey{}) != nil }

// MarkProgressTimeout exempts a request from the fixed timeout. The caller must end the context if there is no progress.
func MarkProgressTimeout(ctx context.Context) context.Context {
	return context.WithValue(ctx, progressTimeoutKey{}, true)
}
