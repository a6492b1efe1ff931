package compaction

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/keyspace"
)

// MaxPending bounds the number of compactions that wait to take effect.
const MaxPending = 64

// Queue holds back each committed compaction until all groups on this member have reached its revision
// (docs/protocol.md, section 5).
type Queue struct {
	*node.Env
	Replicas *replica.Set

	// Decided is a copy of pending.Decided that can be read without mu.
	Decided atomic.Int64
	// next is a copy of pending.First() that can be read without mu.
	next atomic.Int64
	// Effective is a notifier that fires each time a compaction takes effect.
	Effective notify.Notifier
	// ScrubDue wakes the [Scrubber], which deletes compacted versions. It must have a buffer of one.
	ScrubDue chan struct{}

	mu      sync.Mutex // guards the fields below; held while a compaction takes effect in the stores
	pending keyspace.PendingCompactions
	// recent holds the revisions of the last MaxPending compactions.
	recent []int64
}

// Decide queues a committed compaction at rev. Repeating the call has no effect.
func (c *Queue) Decide(rev int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rev > c.pending.Decided {
		c.recent = append(c.recent, rev)
		c.recent = c.recent[max(0, len(c.recent)-MaxPending):]
	}
	c.pending.Add(rev, MaxPending)
	c.Decided.Store(c.pending.Decided)
	c.next.Store(c.pending.First())
}

// isRecent reports whether one of the last MaxPending compactions was at rev.
func (c *Queue) isRecent(rev int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Contains(c.recent, rev)
}

// Advance puts pending compactions into effect once their revisions have been published to watchers.
func (c *Queue) Advance() {
	// Compact only up to the published revision. The watch events of a bulk delete are built from the deleted versions,
	// so those versions must stay until the events are published.
	published := c.Replicas.Line.Published()
	if next := c.next.Load(); next == 0 || next > published {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	rev := c.pending.Take(published)
	c.next.Store(c.pending.First())
	if rev > 0 {
		// Compact the store of every group. Hold c.mu throughout, so that LastEffective sees all stores change at once.
		//
		// NB: this call is needed even if space.Compacted() has already reached rev. A raft snapshot can raise that
		// value without compacting the stores.
		c.Replicas.Space.SetCompacted(rev)
		c.WakeScrubber()
		c.Effective.Notify()
	}
}

// Wait blocks until this member refuses reads below rev.
func (c *Queue) Wait(ctx context.Context, rev int64) error {
	for {
		effective := c.Effective.Wait()
		if c.Replicas.Space.Compacted() >= rev {
			return nil
		}
		select {
		case <-effective:
		case <-c.StopCtx.Done():
			return group.ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// WakeScrubber tells the [Scrubber] to look for compacted versions to delete.
func (c *Queue) WakeScrubber() {
	select {
	case c.ScrubDue <- struct{}{}:
	default:
	}
}

// LastEffective returns the revision of the last compaction that has taken effect in this member's stores.
func (c *Queue) LastEffective() (rev int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.Replicas.All {
		rev = max(rev, r.Store.Compacted())
	}
	return rev
}

// Len returns the number of compactions that wait to take effect.
func (c *Queue) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pending.Len()
}
