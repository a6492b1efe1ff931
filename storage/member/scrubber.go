package member

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// scrubRows is how many rows a scrub deletes in one step.
const scrubRows = 1000

// A scrubber runs in the background and deletes compacted versions.
type scrubber struct {
	*env
	backend     *backend
	compactions *compactions
	history     *keyHistory

	// tail is a checksum of the changes between the last two compactions. It is saved for HashKV, because the scrub
	// deletes some of these changes. It is nil until the first compaction after startup.
	tail atomic.Pointer[mvcc.HashTail]
	// journal holds checksums of the changes since the last compaction.
	journal mvcc.HashJournal
	// progressed is notified whenever the scrubber may have deleted more compacted versions.
	progressed notify.Notifier
}

func milliseconds(d time.Duration) float64 { return float64(d / time.Millisecond) }

func (s *scrubber) loop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.compactions.scrubDue:
		}
		if err := s.scrub(ctx); err != nil {
			s.fail(err)
			return
		}
		s.progressed.Notify()
	}
}

// scrub deletes all compacted versions, up to the last compaction that has taken effect.
func (s *scrubber) scrub(ctx context.Context) error {
	for s.pending() && ctx.Err() == nil {
		to := s.compactions.lastEffective()
		// Finish bulk deletes first, because the scrub finds deleted keys by their tombstones.
		if err := s.backend.finishDeletes(ctx, to); err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		switch err := s.saveHashTail(ctx, to); {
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

func (s *scrubber) pending() bool {
	return slices.ContainsFunc(s.backend.replicas, func(r *replica) bool { return r.store.ScrubPending() })
}

// saveHashTail saves a checksum of the changes between the previous compaction and rev. HashKV needs this checksum
// later, when the scrub has deleted some of these changes.
func (s *scrubber) saveHashTail(ctx context.Context, rev int64) error {
	if t := s.tail.Load(); t != nil && t.To >= rev {
		return nil
	}
	// The checksum must start at a compacted revision. After a restart or a raft snapshot, the last scrub might have
	// stopped between two compactions. Skip the checksum in that case.
	from := s.backend.core.store.Scrubbed()
	if from != 0 && !s.compactions.isRecent(from) {
		return nil
	}
	tail, err := mvcc.NewHashTail(ctx, s.backend.stores(), &s.journal, from, rev)
	if err != nil && ctx.Err() == nil {
		return fmt.Errorf("member: cannot hash the compacted versions before deleting them: %w", err)
	}
	if tail != nil && err == nil {
		s.tail.Store(tail)
	}
	return nil
}

// scrubTo deletes compacted versions, up to revision rev.
func (s *scrubber) scrubTo(ctx context.Context, rev int64) error {
	began, worked := s.cfg.Clock.Now(), false
	s.cfg.Logger.Debug("deleting compacted versions", "up_to_revision", rev)
	for _, r := range s.backend.replicas {
		step := s.cfg.Clock.Now()
		// Yield to other goroutines between the steps.
		err := r.store.ScrubTo(rev, scrubRows, func() bool {
			worked = true
			s.metrics.compactionPause.Observe(milliseconds(s.cfg.Clock.Since(step)))
			s.history.enforceSizeLimit(ctx)
			runtime.Gosched()
			step = s.cfg.Clock.Now()
			return ctx.Err() == nil
		})
		if err != nil {
			return fmt.Errorf("member: cannot delete the compacted versions of raft group %q: %w", r.name, err)
		}
	}
	if ctx.Err() == nil {
		s.cfg.Logger.Debug("deleted compacted versions", "up_to_revision", rev)
	}
	if worked && ctx.Err() == nil {
		s.metrics.compaction.Observe(milliseconds(s.cfg.Clock.Since(began)))
		s.metrics.lastCompactionTime.Store(s.cfg.Clock.Now().Unix())
	}
	return s.pruneTimestamps()
}

// scrubbed returns true if all groups have deleted the versions that a compaction at rev has freed.
func (s *scrubber) scrubbed(rev int64) bool {
	return !slices.ContainsFunc(s.backend.replicas, func(r *replica) bool { return !r.store.HasScrubbed(rev) })
}

// CompactWait waits until this member has deleted the versions that a compaction at rev has freed.
func (m *Member) CompactWait(ctx context.Context, rev int64) error {
	return m.scrubber.wait(ctx, rev)
}

// Defragment waits until this member has deleted all compacted versions, and makes the deletion durable.
func (m *Member) Defragment(ctx context.Context) error {
	// A lagging member might not have applied the last compaction yet. As in etcd, Defragment needs no quorum.
	if err := m.catchUp(ctx); err != nil {
		return err
	}
	compacted := m.Compacted()
	if err := m.scrubber.wait(ctx, compacted); err != nil {
		return err
	}
	m.purger.defragment(ctx, compacted)
	// Without the flush, a crash would bring the versions back, and they could raise the NOSPACE alarm again.
	return m.withDatabases(ctx, func(context.Context) error { return m.backend.flushState() })
}

// catchUp is like [Member.ReadIndex], but retries after timeouts, and returns nil if the member has no leader.
func (m *Member) catchUp(ctx context.Context) error {
	// Start with a short attempt, to notice a lost leader early. The request timeout limits the later attempts.
	attempt, cancel := context.WithTimeout(ctx, 2*m.cfg.electionTimeout())
	defer cancel()
	for !m.IsCutOff() {
		_, err := m.ReadIndex(attempt)
		timedOut := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, group.ErrTimeout)
		if !timedOut || ctx.Err() != nil {
			return err
		}
		attempt = ctx
	}
	return nil
}

func (s *scrubber) wait(ctx context.Context, rev int64) error {
	for {
		progressed := s.progressed.Wait()
		if s.scrubbed(rev) {
			return nil
		}
		s.compactions.wakeScrubber()
		select {
		case <-progressed:
		case <-s.stopCtx.Done():
			return group.ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// pruneTimestamps deletes revision timestamps once they are older than the history's longest retention period.
func (s *scrubber) pruneTimestamps() error {
	for _, r := range s.backend.replicas {
		if err := r.store.PruneTimestamps(s.history.timesHorizon(), s.cfg.Clock.Now()); err != nil {
			return fmt.Errorf("member: cannot delete old revision timestamps of raft group %q: %w", r.name, err)
		}
	}
	return nil
}
