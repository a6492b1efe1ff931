package member

import (
	"context"
	"errors"

	"github.com/pebbledash/pebbledash/storage/group"
)

// AwaitCompacted waits until [Member.Compacted] returns at least rev, whichever member has served the compaction.
func (m *Member) AwaitCompacted(ctx context.Context, rev int64) error {
	return m.compactions.Wait(ctx, rev)
}

// CompactWait waits until this member has deleted the versions that a compaction at rev has freed.
func (m *Member) CompactWait(ctx context.Context, rev int64) error {
	return m.scrubber.Wait(ctx, rev)
}

// Defragment waits until this member has deleted all compacted versions, and makes the deletion durable.
func (m *Member) Defragment(ctx context.Context) error {
	// A lagging member might not have applied the last compaction yet. As in etcd, Defragment needs no quorum.
	if err := m.catchUp(ctx); err != nil {
		return err
	}
	compacted := m.Compacted()
	if err := m.scrubber.Wait(ctx, compacted); err != nil {
		return err
	}
	// Without the flush, a crash would bring the versions back, and they could raise the NOSPACE alarm again.
	if err := m.env.WithDatabases(ctx, func(context.Context) error { return m.state.TryFlush() }); err != nil {
		return err
	}
	m.purger.Defragment(ctx, compacted)
	return nil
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
