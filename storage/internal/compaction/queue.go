package compaction

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/keyspace"
)

// MaxPending bounds the number of compactions that wait to take effect.
const MaxPending = 64

// Queue holds back each committed compaction until all groups on this member have reached its revision
// (docs/protocol.md, section 5).
type Queue struct {
	env      *node.Env
	replicas *replica.Set

	// decided is a copy of pending.Decided that can be read without mu.
	decided atomic.Int64
	// next is a copy of pending.First() that can be read without mu.
	next atomic.Int64
	// effective is notified each time a compaction takes effect.
	effective node.Notifier
	// scrubDue wakes the [Scrubber], which deletes compacted versions.
	scrubDue chan struct{}

	mu      sync.Mutex // guards the fields below; held while a compaction takes effect in the stores
	pending keyspace.PendingCompactions
	// recent holds the revisions of the last MaxPending compactions.
	recent []int64
}

// NewQueue returns a Queue with the last compaction that the replicas have applied. A scrub is due, because an earlier
// process may have left one unfinished.
//
// REQUIRES: the groups have not started.
func NewQueue(env *node.Env, replicas *replica.Set) *Queue {
	c := &Queue{env: env, replicas: replicas, scrubDue: make(chan struct{}, 1)}
	for _, r := range replicas.All {
		c.Decide(r.Store.DecidedCompaction())
	}
	c.WakeScrubber()
	return c
}

// Decided returns the revision of the last committed compaction.
func (c *Queue) Decided() int64 { return c.decided.Load() }

// RaiseFloor refuses reads below floor at once, because a group is about to apply a snapshot that is compacted there.
func (c *Queue) RaiseFloor(floor int64) {
	c.replicas.Space.RaiseFloor(floor)
	c.effective.Notify()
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
	c.decided.Store(c.pending.Decided)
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
	published := c.replicas.Line.Published()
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
		c.replicas.Space.SetCompacted(rev)
		c.WakeScrubber()
		c.effective.Notify()
	}
}

// Wait blocks until this member refuses reads below rev.
func (c *Queue) Wait(ctx context.Context, rev int64) error {
	for {
		effective := c.effective.Wait()
		if c.replicas.Space.Compacted() >= rev {
			return nil
		}
		select {
		case <-effective:
		case <-c.env.StopCtx().Done():
			return group.ErrStopped
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// WakeScrubber tells the [Scrubber] to look for compacted versions to delete.
func (c *Queue) WakeScrubber() {
	select {
	case c.scrubDue <- struct{}{}:
	default:
	}
}

// LastEffective returns the revision of the last compaction that has taken effect in this member's stores.
func (c *Queue) LastEffective() (rev int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.replicas.All {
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
