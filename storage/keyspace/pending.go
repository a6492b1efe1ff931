package keyspace

import "slices"

// Pending is a queue of compactions that are decided and not in effect yet. Each waits until everything up to
// its revision is here. Waiting for the newest alone would not do: if they come fast, it is always too new.
// A Pending must not be used concurrently.
type Pending struct {
	// Decided is the greatest revision that was added.
	Decided int64
	// revisions are increasing.
	revisions []int64
}

// Add adds a compaction, unless one at the same or a later revision was added. If the queue already has most entries,
// it replaces the newest.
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

// First returns the revision of the first compaction, or 0.
func (p *Pending) First() int64 {
	if len(p.revisions) == 0 {
		return 0
	}
	return p.revisions[0]
}

// Len returns the number of pending compactions.
func (p *Pending) Len() int { return len(p.revisions) }

// Take removes the compactions up to a revision, and returns the last of them, or 0.
func (p *Pending) Take(upTo int64) (rev int64) {
	n := 0
	for n < len(p.revisions) && p.revisions[n] <= upTo {
		rev = p.revisions[n]
		n++
	}
	p.revisions = slices.Delete(p.revisions, 0, n)
	return rev
}
