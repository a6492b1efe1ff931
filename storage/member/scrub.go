package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// scrubRows is how many rows a scrub deletes in one step.
const scrubRows = 1000

// scrubber deletes in the background what compactions free.
type scrubber struct {
	replicas []*replica
	stores   []*mvcc.Store // of replicas
	// cache is the state's.
	cache *engine.Cache
	log   *slog.Logger
	fail  func(error)
	wake  chan struct{}
	clock clock.Clock
	// metrics are told what each scrub took.
	metrics *metrics
	// compacted returns the last compaction that is effective in every group.
	compacted func() int64
	// finishDeletes writes the tombstones that are missing up to a revision.
	finishDeletes func(context.Context, int64) error
	// makeRoom has the history forget the oldest if it has become too large.
	makeRoom func(context.Context)
	// tail is of the last compaction at which the hash is what it was before; nil if there is
	// none since the start.
	tail atomic.Pointer[mvcc.HashTail]
	// waiters are sent a channel by whoever waits; it is closed after a scrub.
	waiters chan chan struct{}
	// times is for how long it is known when revisions were made.
	times time.Duration
}

func (m *Member) newScrubber() *scrubber {
	s := &scrubber{
		replicas: m.replicas, stores: m.stores(), cache: m.cache, log: m.cfg.Logger, fail: m.fail, clock: m.cfg.Clock, metrics: m.metrics,
		compacted: m.effective, finishDeletes: m.finishDeletes,
		wake: make(chan struct{}, 1), waiters: make(chan chan struct{}),
		times: m.longestHistory() + 2*time.Hour,
		makeRoom: func(ctx context.Context) {
			if m.archive != nil {
				m.archive.MakeRoom(ctx)
			}
		},
	}
	s.signal()
	return s
}

func milliseconds(d time.Duration) float64 { return float64(d / time.Millisecond) }

func (s *scrubber) signal() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (s *scrubber) run(ctx context.Context) {
	for {
		var waiter chan struct{}
		select {
		case <-ctx.Done():
			return
		case waiter = <-s.waiters:
		case <-s.wake:
		}
		err := s.scrub(ctx)
		if waiter != nil {
			close(waiter)
		}
		if err != nil {
			s.fail(err)
			return
		}
	}
}

// scrub deletes all that there is to delete now.
func (s *scrubber) scrub(ctx context.Context) error {
	if !s.pending() {
		return nil
	}
	// The hash and the history read every freed version once.
	defer s.cache.Hold()()
	for s.pending() && ctx.Err() == nil {
		to := s.compacted()
		// It goes by the tombstones.
		if err := s.finishDeletes(ctx, to); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		switch err := s.remember(ctx, to); {
		case errors.Is(err, mvcc.ErrCompacted):
			continue // the next compaction is effective: its hash it is
		case err != nil:
			return err
		}
		if err := s.scrubTo(ctx, to); err != nil {
			return err
		}
	}
	return nil
}

func (s *scrubber) pending() bool {
	return slices.ContainsFunc(s.replicas, func(r *replica) bool { return r.store.ScrubPending() })
}

// remember notes what the hash at a compaction needs of what is to be deleted for it. If it
// can't be noted the hash is another one from now on; nothing else is.
func (s *scrubber) remember(ctx context.Context, rev int64) error {
	if t := s.tail.Load(); t != nil && t.To >= rev {
		return nil
	}
	tail, err := mvcc.NewHashTail(ctx, s.stores, rev)
	if err != nil && ctx.Err() == nil {
		return fmt.Errorf("member: compaction: %w", err)
	}
	if tail != nil && err == nil {
		s.tail.Store(tail)
	}
	return nil
}

// scrubTo deletes what compactions up to rev have freed.
func (s *scrubber) scrubTo(ctx context.Context, rev int64) error {
	began, worked := s.clock.Now(), false
	s.log.Debug("deleting what compactions have freed", "up_to_revision", rev)
	defer s.log.Debug("deleted what compactions have freed", "up_to_revision", rev)
	for _, r := range s.replicas {
		step := s.clock.Now()
		// Between steps everybody else goes first.
		err := r.store.ScrubTo(rev, scrubRows, func() bool {
			worked = true
			s.metrics.pause.Observe(milliseconds(s.clock.Since(step)))
			s.makeRoom(ctx)
			runtime.Gosched()
			step = s.clock.Now()
			return ctx.Err() == nil
		})
		if err != nil {
			return fmt.Errorf("member: compaction of %s: %w", r.name, err)
		}
	}
	if worked {
		s.metrics.compaction.Observe(milliseconds(s.clock.Since(began)))
		s.metrics.compacted.Store(s.clock.Now().Unix())
	}
	return s.forgetTimes()
}

// effective returns the last compaction that is effective, in all groups.
func (m *Member) effective() (rev int64) {
	m.compactions.mu.Lock()
	defer m.compactions.mu.Unlock()
	for _, r := range m.replicas {
		rev = max(rev, r.store.Compacted())
	}
	return rev
}

// scrubbed says whether what a compaction at rev freed is deleted everywhere.
func (s *scrubber) scrubbed(rev int64) bool {
	for _, r := range s.replicas {
		if !r.store.HasScrubbed(rev) {
			return false
		}
	}
	return true
}

// CompactWait returns when what a compaction at rev freed is deleted here.
func (m *Member) CompactWait(ctx context.Context, rev int64) error {
	for !m.scrub.scrubbed(rev) {
		done := make(chan struct{})
		select {
		case m.scrub.waiters <- done:
			<-done
		case <-m.stopCtx.Done():
			return group.ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
