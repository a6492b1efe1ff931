package compaction

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// scrubRows is how many rows a scrub deletes in one step.
const scrubRows = 1000

// maxDebtWait is how long a step of background work waits for the flushes. A storm must not stop it.
const maxDebtWait = 100 * time.Millisecond

// ScrubberConfig configures a [Scrubber].
type ScrubberConfig struct {
	// Journal holds checksums of the changes since the last compaction. The revision line adds them.
	Journal *mvcc.HashJournal
	// OnStep is called after each step of a scrub. The scrubs of several groups may call it at once.
	OnStep func(context.Context)
	// TimesHorizon returns the time before which the timestamps of revisions are deleted.
	TimesHorizon func() time.Time
	// StepMillis and TotalMillis receive the durations of the steps and of whole scrubs.
	StepMillis, TotalMillis prometheus.Observer
}

// A Scrubber runs in the background and deletes compacted versions.
type Scrubber struct {
	env         *node.Env
	replicas    *replica.Set
	compactions *Queue
	cfg         ScrubberConfig

	lastTime atomic.Int64
	tail     atomic.Pointer[mvcc.HashTail]
	// progressed is notified whenever the scrubber may have deleted more compacted versions.
	progressed node.Notifier
}

// NewScrubber returns a Scrubber for the compactions of the queue. The caller must run [Scrubber.Loop].
func NewScrubber(compactions *Queue, cfg ScrubberConfig) *Scrubber {
	return &Scrubber{env: compactions.env, replicas: compactions.replicas, compactions: compactions, cfg: cfg}
}

// LastTime returns the Unix time at which this process last finished deleting compacted versions, or 0.
func (s *Scrubber) LastTime() int64 { return s.lastTime.Load() }

// Tail returns a checksum of the changes between the last two compactions. It is saved for HashKV, because the scrub
// deletes some of these changes. It is nil until the first compaction after startup.
func (s *Scrubber) Tail() *mvcc.HashTail { return s.tail.Load() }

func milliseconds(d time.Duration) float64 { return float64(d / time.Millisecond) }

// Loop scrubs after each compaction, until ctx ends.
func (s *Scrubber) Loop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.compactions.scrubDue:
		}
		if err := s.scrub(ctx); err != nil {
			s.env.Fail(err)
			return
		}
		s.progressed.Notify()
	}
}

// scrub deletes all compacted versions, up to the last compaction that has taken effect.
func (s *Scrubber) scrub(ctx context.Context) error {
	for s.pending() && ctx.Err() == nil {
		to := s.compactions.LastEffective()
		// Finish bulk deletes first, because the scrub finds deleted keys by their tombstones.
		if err := s.replicas.FinishDeletes(ctx, to); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		switch err := s.SaveHashTail(ctx, to); {
		case errors.Is(err, mvcc.ErrCompacted):
			continue // A newer compaction has taken effect. Start over with it.
		case err != nil:
			return err
		}
		if err := s.scrubTo(ctx, to); err != nil {
			return err
		}
		s.progressed.Notify() // Notify waiters now, because frequent compactions may keep this loop running.
	}
	return nil
}

func (s *Scrubber) pending() bool {
	return slices.ContainsFunc(s.replicas.All, func(r *replica.Replica) bool { return r.Store.ScrubPending() })
}

// SaveHashTail saves a checksum of the changes between the previous compaction and rev. HashKV needs this checksum
// later, when the scrub has deleted some of these changes.
func (s *Scrubber) SaveHashTail(ctx context.Context, rev int64) error {
	if t := s.tail.Load(); t != nil && t.To >= rev {
		return nil
	}
	// The checksum must start at a compacted revision. After a restart or a raft snapshot, the last scrub might have
	// stopped between two compactions. Skip the checksum in that case.
	from := s.replicas.Core.Store.Scrubbed()
	if from != 0 && !s.compactions.isRecent(from) {
		return nil
	}
	tail, err := mvcc.NewHashTail(ctx, s.replicas.Stores(), s.cfg.Journal, from, rev)
	if err != nil && ctx.Err() == nil {
		return fmt.Errorf("member: cannot hash the compacted versions before deleting them: %w", err)
	}
	if tail != nil && err == nil {
		s.tail.Store(tail)
	}
	return nil
}

// scrubTo deletes compacted versions, up to revision rev.
func (s *Scrubber) scrubTo(ctx context.Context, rev int64) error {
	began := s.env.Clock.Now()
	var worked atomic.Bool
	s.env.Logger.Debug("deleting compacted versions", "up_to_revision", rev)
	err := eachGroup(s.replicas.All, func(r *replica.Replica) error {
		step := s.env.Clock.Now()
		// Yield to other goroutines between the steps.
		err := r.Store.ScrubTo(rev, scrubRows, func() bool {
			worked.Store(true)
			s.cfg.StepMillis.Observe(milliseconds(s.env.Clock.Since(step)))
			s.cfg.OnStep(ctx)
			s.replicas.AwaitLowDebt(ctx, maxDebtWait)
			runtime.Gosched()
			step = s.env.Clock.Now()
			return ctx.Err() == nil
		})
		if err != nil {
			return fmt.Errorf("member: cannot delete the compacted versions of raft group %q: %w", r.Name, err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if ctx.Err() == nil {
		s.env.Logger.Debug("deleted compacted versions", "up_to_revision", rev)
	}
	if worked.Load() && ctx.Err() == nil {
		s.cfg.TotalMillis.Observe(milliseconds(s.env.Clock.Since(began)))
		s.lastTime.Store(s.env.Clock.Now().Unix())
	}
	return s.pruneTimestamps()
}

// scrubbed returns true if all groups have deleted the versions that a compaction at rev has freed.
func (s *Scrubber) scrubbed(rev int64) bool {
	return !slices.ContainsFunc(s.replicas.All, func(r *replica.Replica) bool { return !r.Store.HasScrubbed(rev) })
}

// Wait waits until this member has deleted the versions that a compaction at rev has freed.
func (s *Scrubber) Wait(ctx context.Context, rev int64) error {
	for {
		progressed := s.progressed.Wait()
		if s.scrubbed(rev) {
			return nil
		}
		s.compactions.WakeScrubber()
		select {
		case <-progressed:
		case <-s.env.StopCtx().Done():
			return group.ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// pruneTimestamps deletes revision timestamps once they are older than the history's longest retention period.
func (s *Scrubber) pruneTimestamps() error {
	for _, r := range s.replicas.All {
		if err := r.Store.PruneTimestamps(s.cfg.TimesHorizon(), s.env.Clock.Now()); err != nil {
			return fmt.Errorf("member: cannot delete old revision timestamps of raft group %q: %w", r.Name, err)
		}
	}
	return nil
}
