package crash_test

import (
	"maps"
	"slices"
	"time"
)

// checker compares the clients' responses with the history, revision by revision. One goroutine uses it.
type checker struct {
	*ledger
	history *history
	model   *model

	counts counts
}

// counts holds the totals for the summary at the end of the test.
type counts struct {
	acknowledged int // acknowledged writes that are in the history
	late         int // unacknowledged writes that are in the history
	lost         int // unacknowledged writes that are not in the history
	reads        int // correct responses to reads
	expired      int // leases that expired
	gaps         int // revisions that were skipped at a kill
}

func newChecker(l *ledger, h *history) *checker {
	return &checker{ledger: l, history: h, model: newModel()}
}

// advance checks all revisions up to rev, which must be at least the highest revision that any client has seen.
//
// REQUIRES: no client is running, and the history has every existing revision up to rev.
func (c *checker) advance(rev int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for r := c.model.Revision + 1; r <= rev; r++ {
		c.checkRevision(r)
	}
	for _, r := range slices.Sorted(maps.Keys(c.writes)) {
		c.Violation("%v is not in the history, which ends at revision %d", c.writes[r], rev)
		delete(c.writes, r)
	}
	for _, o := range c.open {
		if o.outcome == unanswered {
			c.counts.lost++
		}
	}
	clear(c.open)
	for _, read := range c.reads {
		c.checkRead(read)
	}
	c.reads = nil
	for _, r := range slices.Sorted(maps.Keys(c.revokes)) {
		for _, o := range c.revokes[r] {
			c.checkRead(readResult{desc: o.String(), rev: o.rev, key: everything, end: everything, items: c.unattached(o)})
		}
	}
	clear(c.revokes)
}

// unattached returns the keys that exist at revision o.rev and are not attached to the lease that o revokes.
func (c *checker) unattached(o *op) []item {
	all := c.model.Scan(everything, everything, o.rev)
	return slices.DeleteFunc(all, func(i item) bool { return i.Lease == o.revoke })
}

// checkRead compares the result of a read with the model.
func (c *checker) checkRead(r readResult) {
	if want := c.model.Scan(r.key, r.end, r.rev); !slices.Equal(want, r.items) {
		c.Violation("%s: [%q, %q) at revision %d was %s", r.desc, r.key, r.end, r.rev, difference(want, r.items))
		return
	}
	c.counts.reads++
}

// checkRevision checks the next revision, and applies it to the model.
func (c *checker) checkRevision(rev int64) {
	seen, ok := c.history.at(rev)
	if !ok {
		if c.mayBeMissing(rev) {
			c.counts.gaps++
		} else {
			c.Violation("revision %d is missing in the history", rev)
		}
		return // If a write was acknowledged at this revision, checker.advance reports it.
	}
	if o := c.findOp(rev, seen); o != nil {
		c.compare(o, rev, seen.events)
		delete(c.open, o.id)
	}
	c.model.Apply(rev, seen.events)
}

// mayBeMissing reports whether a kill or a leader change may have caused revision rev to be skipped.
func (c *checker) mayBeMissing(rev int64) bool {
	for i, run := range c.serverRuns {
		if run.hadFailure && run.markerRev < rev && (i+1 == len(c.serverRuns) || rev < c.serverRuns[i+1].markerRev) {
			return true
		}
	}
	for i := range len(c.serverRuns) - 1 {
		if c.serverRuns[i].maxSeen < rev && rev < c.serverRuns[i+1].markerRev {
			return true
		}
	}
	return false
}

// findOp returns the op that created revision rev, or nil. A revision without an op is a violation, unless a lease
// expiry created it.
func (c *checker) findOp(rev int64, seen observedRevision) *op {
	if o := c.writes[rev]; o != nil {
		delete(c.writes, rev)
		c.counts.acknowledged++
		return o
	}
	for _, e := range seen.events {
		if !e.Removed {
			return c.findPutOp(rev, e)
		}
	}
	for _, o := range c.revokes[rev] {
		if events, _ := c.model.effects(o, rev); slices.Equal(events, seen.events) {
			c.counts.acknowledged++
			return o
		}
	}
	for _, id := range slices.Sorted(maps.Keys(c.open)) {
		o := c.open[id]
		if o.outcome != unanswered || !c.model.holds(o) || !c.couldHaveCreated(o, rev) {
			continue
		}
		if events, _ := c.model.effects(o, rev); slices.Equal(events, seen.events) {
			c.counts.late++
			return o
		}
	}
	if !c.checkLeaseExpiry(rev, seen) {
		c.Violation("revision %d has the events %v, which no request caused", rev, seen.events)
	}
	return nil
}

// findPutOp returns the op that wrote e's value. The value contains the op's id.
func (c *checker) findPutOp(rev int64, e event) *op {
	o := c.open[idIn(e.Value)]
	switch {
	case o == nil:
		c.Violation("revision %d has %v, whose write was never sent or was already applied", rev, e)
		return nil
	case o.outcome != unanswered:
		c.Violation("revision %d has %v of %v", rev, e, o)
	case !c.couldHaveCreated(o, rev):
		c.Violation("revision %d has %v of %v, which was sent before a kill; the first write after the restart has revision %d",
			rev, e, o, c.serverRuns[o.serverRun+1].markerRev)
	case !c.model.holds(o):
		c.Violation("revision %d has %v of %v, whose guard did not hold", rev, e, o)
	default:
		c.counts.late++
	}
	return o
}

// couldHaveCreated reports whether o, an op that got no answer, could have created revision rev. Such an op cannot take
// effect once the server has restarted and made a new write.
func (c *checker) couldHaveCreated(o *op, rev int64) bool {
	return o.serverRun+1 >= len(c.serverRuns) || rev < c.serverRuns[o.serverRun+1].markerRev
}

// compare checks an op's events and response against the model.
func (c *checker) compare(o *op, rev int64, got []event) {
	events, prevItems := c.model.effects(o, rev)
	if !slices.Equal(events, got) {
		c.Violation("revision %d, of %v, is %s", rev, o, difference(events, got))
	}
	if o.outcome != applied {
		return
	}
	if !c.model.holds(o) {
		c.Violation("%v was applied, but its guard did not hold", o)
	}
	for i, before := range prevItems {
		if !slices.Equal(before, o.prevItems[i]) {
			c.Violation("%v: the response has a wrong previous state for step %d: %s", o, i, difference(before, o.prevItems[i]))
		}
	}
}

// checkLeaseExpiry reports whether revision rev resulted from a lease expiring. If so, it also checks that the lease
// did not expire early.
func (c *checker) checkLeaseExpiry(rev int64, seen observedRevision) bool {
	for _, id := range slices.Sorted(maps.Keys(c.leases)) {
		l := c.leases[id]
		if !l.short() || l.revoked || !slices.Equal(removals(c.model.attached(id, c.model.Revision), rev), seen.events) {
			continue
		}
		if after := seen.receivedAt.Sub(l.requestedAt); after < time.Duration(l.ttl)*time.Second {
			c.Violation("revision %d is the expiry of lease %d with a TTL of %d s, only %v after the grant request", rev, id, l.ttl, after)
		}
		c.counts.expired++
		return true
	}
	return false
}
