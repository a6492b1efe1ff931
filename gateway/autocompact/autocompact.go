package autocompact

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

const (
	// most is the longest interval between two periodic compactions, as in etcd.
	most = time.Hour
	// samples is the number of times that the revision is sampled per interval.
	samples = 10
	// revisionInterval is the interval between two compactions in revision mode, as in etcd.
	revisionInterval = 5 * time.Minute
)

// Config configures Run. Exactly one of Period and Revisions must be set; it determines how much is retained.
type Config struct {
	Period    time.Duration
	Revisions int64

	// Leads reports whether this member is the leader. Only the leader compacts.
	Leads func() bool
	// Revision returns the newest revision.
	Revision func() int64
	// Compact drops the history below a revision. It returns mvcc.ErrCompacted if that is already
	// done.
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
			r.note()
			r.compact(ctx)
		}
	}
}

func newRunner(cfg Config) *runner {
	r := &runner{Config: cfg, tick: revisionInterval, last: cfg.Clock.Now()}
	if cfg.Revisions == 0 {
		r.every = min(cfg.Period, most)
		r.tick = r.every / samples
		r.keep = int(cfg.Period / r.tick)
	}
	r.note()
	return r
}

type runner struct {
	Config
	// noted holds the revisions that were sampled at the recent ticks, oldest first. keep is the number of ticks in one
	// Period. So once noted has keep+1 entries, its first entry is one Period old.
	noted []int64
	keep  int
	// last is the time of this member's latest compaction, or the start time before the first one. The field every is
	// the minimum time between two compactions. tick is the sampling interval.
	last        time.Time
	every, tick time.Duration
	// done is the revision of the last compaction.
	done int64
}

func (r *runner) note() {
	if r.noted = append(r.noted, r.Revision()); len(r.noted) > r.keep+1 {
		r.noted = r.noted[1:]
	}
}

func (r *runner) target() int64 {
	switch {
	case r.Revisions > 0:
		return r.Revision() - r.Revisions
	case len(r.noted) > r.keep:
		return r.noted[0]
	}
	return 0
}

func (r *runner) compact(ctx context.Context) {
	now := r.Clock.Now()
	target := r.target()
	// Allow half a tick of slack, because a late tick shortens the next interval.
	if now.Sub(r.last) < r.every-r.tick/2 || target <= r.done || target <= 1 {
		return
	}
	if !r.Leads() {
		return // Sampling continues, in case this member takes over.
	}
	err := r.Compact(ctx, target)
	if err != nil && !errors.Is(err, mvcc.ErrCompacted) {
		// The next tick tries again.
		r.Logger.Warn("cannot compact the store", slog.Int64("revision", target), slog.Any("error", err))
		return
	}
	r.last, r.done = now, target
	if err == nil {
		r.Logger.Info("compacted the store", slog.Int64("revision", target), slog.Duration("took", r.Clock.Since(now)))
	}
}
