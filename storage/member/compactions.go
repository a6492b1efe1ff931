package member

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/keyspace"
)

// maxPending bounds the number of compactions that wait to take effect.
const maxPending = 64

// compactions holds back each committed compaction until all groups on this member have reached its revision
// (docs/protocol.md, section 5).
type compactions struct {
	*env
	backend *backend

	// decided is a copy of pending.Decided that can be read without mu.
	decided atomic.Int64
	// next is a copy of pending.First() that can be read without mu.
	next atomic.Int64
	// effective is a notifier that fires each time a compaction takes effect.
	effective notify.Notifier
	// scrubDue wakes the [scrubber], which deletes compacted versions.
	scrubDue chan struct{}

	mu      sync.Mutex // guards the fields below; held while a compaction takes effect in the stores
	pending keyspace.PendingCompactions
	// recent holds the revisions of the last maxPending compactions.
	recent []int64
}

// decide queues a committed compaction at rev. Repeating the call has no effect.
func (c *compactions) decide(rev int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rev > c.pending.Decided {
		c.recent = append(c.recent, rev)
		c.recent = c.recent[max(0, len(c.recent)-maxPending):]
	}
	c.pending.Add(rev, maxPending)
	c.decided.Store(c.pending.Decided)
	c.next.Store(c.pending.First())
}

// isRecent reports whether one of the last maxPending compactions was at rev.
func (c *compactions) isRecent(rev int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Contains(c.recent, rev)
}

// advance puts pending compactions into effect once their revisions have been published to watchers.
func (c *compactions) advance() {
	// Compact only up to the published revision. The watch events of a bulk delete are built from the deleted versions,
	// so those versions must stay until the events are published.
	published := c.backend.line.Published()
	if next := c.next.Load(); next == 0 || next > published {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	rev := c.pending.Take(published)
	c.next.Store(c.pending.First())
	if rev > 0 {
		// Compact the store of every group. Hold c.mu throughout, so that lastEffective sees all stores change at once.
		//
		// NB: this call is needed even if space.Compacted() has already reached rev. A raft snapshot can raise that
		// value without compacting the stores.
		c.backend.space.SetCompacted(rev)
		c.wakeScrubber()
		c.effective.Notify()
	}
}

// compactionRevision returns the revision at which a request compacts, or 0 if it is not a compaction.
func compactionRevision(op evaluate.Op) int64 {
	switch op := op.(type) {
	case *evaluate.Compact:
		return op.Revision
	case *evaluate.Mirror:
		return op.Compact
	}
	return 0
}

// wait blocks until this member refuses reads below rev.
//
// REQUIRES: core has accepted a compaction at rev or later.
func (c *compactions) wait(ctx context.Context, rev int64) error {
	for {
		effective := c.effective.Wait()
		if c.backend.space.Compacted() >= rev {
			return nil
		}
		select {
		case <-effective:
		case <-c.stopCtx.Done():
			return group.ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// wakeScrubber tells the [scrubber] to look for compacted versions to delete.
func (c *compactions) wakeScrubber() {
	select {
	case c.scrubDue <- struct{}{}:
	default:
	}
}

// lastEffective returns the revision of the last compaction that has taken effect in this member's stores.
func (c *compactions) lastEffective() (rev int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.backend.replicas {
		rev = max(rev, r.store.Compacted())
	}
	return rev
}
