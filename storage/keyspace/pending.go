package keyspace

import "slices"

// PendingCompactions is a queue of committed compactions. A compaction waits until this member has applied everything
// up to its revision. The queue is not safe for concurrent use.
type PendingCompactions struct {
	// Decided is the highest compaction revision queued so far, whether or not that compaction is still pending.
	Decided int64
	// revisions holds all pending compactions, in ascending order. Keeping only the newest is not enough: a lagging
	// member might always be behind the newest compaction, and so would never compact.
	revisions []int64
}

// Add queues a compaction at rev, unless rev <= p.Decided. If the queue already has maxLen entries, rev replaces the
// newest one.
func (p *PendingCompactions) Add(rev int64, maxLen int) {
	if rev <= p.Decided {
		return
	}
	p.Decided = rev
	if n := len(p.revisions); n == maxLen {
		p.revisions = p.revisions[:n-1]
	}
	p.revisions = append(p.revisions, rev)
}

// First returns the revision of the oldest pending compaction, or 0 if there is none.
func (p *PendingCompactions) First() int64 {
	if len(p.revisions) == 0 {
		return 0
	}
	return p.revisions[0]
}

// Len returns the number of pending compactions.
func (p *PendingCompactions) Len() int { return len(p.revisions) }

// Take removes the compactions at or below upTo. It returns their highest revision, or 0 if there are none.
func (p *PendingCompactions) Take(upTo int64) (rev int64) {
	n := 0
	for n < len(p.revisions) && p.revisions[n] <= upTo {
		rev = p.revisions[n]
		n++
	}
	p.revisions = slices.Delete(p.revisions, 0, n)
	return rev
}
