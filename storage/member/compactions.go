package member

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/keyspace"
)

// maxPending bounds the number of compactions that wait to take effect.
const maxPending = 64

// compactions tracks the pending compactions. A compaction becomes pending when the core group applies it. It stays
// pending until it takes effect in this member's stores (docs/protocol.md, 5).
type compactions struct {
	*env
	backend *backend

	// decided is the revision of the newest compaction that the core group has applied. It is a copy of pending.Decided
	// that can be read without mu.
	decided atomic.Int64
	// next is the revision of the oldest pending compaction, or 0. It is a copy of pending.First() that can be read
	// without mu.
	next atomic.Int64
	// effective is notified when the compacted revision has grown.
	effective notifier
	// scrubDue wakes the [scrubber], which deletes compacted versions.
	scrubDue chan struct{}

	mu      sync.Mutex // guards pending; held while a compaction takes effect in the stores
	pending keyspace.PendingCompactions
}

// decide queues a compaction at rev. It is called once the core group has applied the compaction's log entry, and is
// idempotent. [compactions.advance] later puts the compaction into effect.
func (c *compactions) decide(rev int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pending.Add(rev, maxPending)
	c.decided.Store(c.pending.Decided)
	c.next.Store(c.pending.First())
}

// advance puts a pending compaction into effect. It does so only once every revision up to the compaction revision has
// been published to watchers.
func (c *compactions) advance() {
	// Wait until the revisions are published, not just applied. Publishing a bulk delete reads the deleted versions
	// from the store, so a compaction must not free those versions before they are published.
	published := c.backend.line.Published()
	if next := c.next.Load(); next == 0 || next > published {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	rev := c.pending.Take(published)
	c.next.Store(c.pending.First())
	if rev > 0 {
		// A compaction has two steps: refusing reads below rev, and raising each store's compacted revision. A raft
		// snapshot may have done the first step already (see Space.RaiseFloor), but the second is still needed.
		//
		// Because c.mu is held, [compactions.lastEffective] sees the new revision in all stores or in none.
		c.backend.space.SetCompacted(rev)
		c.wakeScrubber()
		c.effective.notify()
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

// wait blocks until a compaction at rev has taken effect on this member, so that reads below rev fail.
//
// REQUIRES: the core group has accepted a compaction at rev or later.
func (c *compactions) wait(ctx context.Context, rev int64) error {
	for {
		effective := c.effective.wait()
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

// wakeScrubber makes the [scrubber] check for compacted versions to delete.
func (c *compactions) wakeScrubber() {
	select {
	case c.scrubDue <- struct{}{}:
	default:
	}
}

// lastEffective returns the revision of the last compaction that has taken effect in this member's stores. The core
// group may have applied a later compaction that has not taken effect yet (see compactions.advance).
func (c *compactions) lastEffective() (rev int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.backend.replicas {
		rev = max(rev, r.store.Compacted())
	}
	return rev
}
