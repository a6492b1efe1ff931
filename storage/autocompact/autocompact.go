package autocompact

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// maxInterval is the longest interval between two periodic compactions, as in etcd.
	maxInterval = time.Hour
	// samplesPerInterval is the number of times that the revision is sampled between two periodic compactions.
	samplesPerInterval = 10
	// revisionInterval is the interval between two compactions in revision mode, as in etcd.
	revisionInterval = 5 * time.Minute
)

// Config configures Run. The fields Period and Revisions say how much a compaction keeps. Set exactly one of them.
type Config struct {
	Period    time.Duration
	Revisions int64

	// Leads reports whether this member is the leader. Only the leader compacts.
	Leads func() bool
	// Revision returns the newest revision.
	Revision func() int64
	// Compact compacts the store at the given revision. It returns mvcc.ErrCompacted if that revision is already
	// compacted, and evaluate.ErrMigrating during a migration.
	Compact func(ctx context.Context, revision int64) error

	Clock  clock.Clock
	Logger *slog.Logger
}

// Run compacts periodically until ctx is done.
func Run(ctx context.Context, cfg Config) {
	r := newRunner(cfg)
	ticker := cfg.Clock.NewTicker(r.tick)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C():
			r.sample()
			r.compact(ctx)
		}
	}
}

func newRunner(cfg Config) *runner {
	r := &runner{Config: cfg, tick: revisionInterval, lastTime: cfg.Clock.Now()}
	if cfg.Revisions == 0 {
		r.interval = min(cfg.Period, maxInterval)
		r.tick = r.interval / samplesPerInterval
	}
	r.sample()
	return r
}

type runner struct {
	Config
	// samples holds the store's revision at each recent tick, oldest first. It covers the last Config.Period.
	samples []sample
	// lastTime is when this member last compacted. Initially it is the runner's start time.
	lastTime time.Time
	// interval is the minimum time between two compactions.
	interval time.Duration
	// tick is the time between two samples.
	tick time.Duration
	// lastRevision is the revision of the last compaction.
	lastRevision int64
}

type sample struct {
	revision int64
	at       time.Time
}

func (r *runner) isOld(s sample) bool { return r.Clock.Since(s.at) >= r.Period }

func (r *runner) sample() {
	r.samples = append(r.samples, sample{r.Revision(), r.Clock.Now()})
	for len(r.samples) > 1 && r.isOld(r.samples[1]) {
		r.samples = r.samples[1:]
	}
}

func (r *runner) target() int64 {
	switch {
	case r.Revisions > 0:
		return r.Revision() - r.Revisions
	case r.isOld(r.samples[0]):
		return r.samples[0].revision
	}
	return 0
}

func (r *runner) compact(ctx context.Context) {
	now := r.Clock.Now()
	target := r.target()
	// Allow half a tick of slack. Otherwise jitter could delay the compaction by a whole tick.
	if now.Sub(r.lastTime) < r.interval-r.tick/2 || target <= r.lastRevision || target <= 1 {
		return
	}
	if !r.Leads() {
		return // Only the leader compacts. Other members still take samples, in case they become the leader.
	}
	err := r.Compact(ctx, target)
	if errors.Is(err, evaluate.ErrMigrating) {
		return // A migration copies the source cluster's compactions, and refuses all others.
	}
	if err != nil && !errors.Is(err, mvcc.ErrCompacted) {
		// The next tick tries again.
		r.Logger.Warn("cannot compact the store", slog.Int64("revision", target), slog.Any("error", err))
		return
	}
	r.lastTime = now
	r.lastRevision = target
	if err == nil {
		r.Logger.Info("compacted the store", slog.Int64("revision", target), slog.Duration("took", r.Clock.Since(now)))
	}
}
