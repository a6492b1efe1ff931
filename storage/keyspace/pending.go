package keyspace

import "slices"

// Pending is a queue of compactions that are decided but not yet in effect. Each waits until this member has applied
// everything up to its revision. Keeping only the newest compaction is not enough: if compactions are frequent, a
// lagging member would never reach the newest one's revision. A Pending must not be used concurrently.
type Pending struct {
	// Decided is the greatest revision that was added.
	Decided int64
	// revisions is sorted in ascending order.
	revisions []int64
}

// Add adds a compaction, unless a compaction at the same or a later revision was added before. The parameter most
// bounds the length of the queue. If the queue is full, rev replaces the newest entry.
func (p *Pending) Add(rev int64, most int) {
	if rev <= p.Decided {
		return
	}
	p.Decided = rev
	if n := len(p.revisions); n == most {
		p.revisions = p.revisions[:n-1]
	}
	p.revisions = append(p.revisions, rev)
}

// First returns the revision of the oldest pending compaction, or 0 if there is none.
func (p *Pending) First() int64 {
	if len(p.revisions) == 0 {
		return 0
	}
	return p.revisions[0]
}

// Len returns the number of pending compactions.
func (p *Pending) Len() int { return len(p.revisions) }

// Take removes the compactions at or below upTo. It returns the revision of the newest removed one, or 0 if there
// is none.
func (p *Pending) Take(upTo int64) (rev int64) {
	n := 0
	for n < len(p.revisions) && p.revisions[n] <= upTo {
		rev = p.revisions[n]
		n++
	}
	p.revisions = slices.Delete(p.revisions, 0, n)
	return rev
}
