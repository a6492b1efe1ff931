package faults

import (
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// history is everything that a session has recorded.
type history struct {
	ops          []*op
	finalHistory *finalHistory
	// sightings are the revisions that watchers have received.
	sightings []sighting
	// mayLeaveGaps is set if the injected fault may cause revisions to be skipped.
	mayLeaveGaps bool
}

// A sighting records a time at which a client knew that the store had reached revision rev.
type sighting struct {
	at  time.Duration
	rev int64
	op  *op    // the answered op, or nil
	by  string // the observer, if it is not an op
}

func (s sighting) observer() string {
	if s.op != nil {
		return s.op.String()
	}
	return s.by
}

// counts holds the totals for the summary at the end of the test.
type counts struct {
	acknowledged int // acknowledged changes that are in the history
	late         int // changes that are in the history, but whose outcome the client never learned
	absent       int // changes of unknown outcome that are not in the history
	refused      int
	reads        int // correct responses to reads
	gaps         int // revisions that do not exist
}

// judge checks all responses against the store's final list of events, in about linear time. It places a change at
// its revision, and a read at the revision in its header. So the order of all requests is known. The judge
// checks that each request is correct at its place, and that the order agrees with real time:
//
//  1. Each revision results from applying one whole request to the previous revision. That request's response
//     matches the state at the previous revision.
//  2. Each acknowledged change is in the history, so none is lost and no two share a revision. A change of
//     unknown outcome appears at most once. A refused change does not appear.
//  3. Each read, and each transaction that changed nothing, returns the state at the revision in its header.
//  4. Once any client has seen revision r, every request sent afterwards is answered at r or later. If the
//     request makes a change, its revision is greater than r.
//  5. When a client sees revision r, all the writes up to r have already been sent.
type judge struct {
	*verdict
	*history

	model  *model
	counts counts

	byID          map[int64]*op
	changes       map[int64]*op // acknowledged changes, by revision
	removers      []*op         // deletions and lease revocations whose revisions have not been found yet
	revokedAt     map[int64]int64
	maxSeenByTime []sighting // the highest revision that clients had seen at each time; sorted by time
}

// checkHistory runs all checks on a history. The returned judge holds the results.
func checkHistory(v *verdict, h *history) *judge {
	j := &judge{
		verdict: v, history: h, model: newModel(),
		byID: map[int64]*op{}, changes: map[int64]*op{}, revokedAt: map[int64]int64{},
	}
	j.buildIndexes()
	j.replay()
	j.checkNoLostWrites()
	j.checkReads()
	j.checkRealTimeOrder()
	return j
}

// buildIndexes fills the judge's lookup tables from the recorded requests.
func (j *judge) buildIndexes() {
	var all []sighting
	for _, o := range j.ops {
		o.createdRev = 0
		j.byID[o.id] = o
		if o.outcome == answered {
			all = append(all, sighting{at: o.returnedAt, rev: o.rev, op: o})
		}
		switch {
		case o.provesChange():
			if other := j.changes[o.rev]; other != nil {
				j.Violation("revision %d was given twice: to %v and to %v", o.rev, other, o)
			}
			j.changes[o.rev] = o
		case o.revoke != 0 && o.outcome != refused, o.outcome == unknown && !o.puts():
			j.removers = append(j.removers, o)
		}
	}
	j.maxSeenByTime = append(all, j.sightings...)
	slices.SortStableFunc(j.maxSeenByTime, func(a, b sighting) int { return int(a.at - b.at) })
	for i := 1; i < len(j.maxSeenByTime); i++ {
		if j.maxSeenByTime[i].rev < j.maxSeenByTime[i-1].rev {
			j.maxSeenByTime[i].rev, j.maxSeenByTime[i].op, j.maxSeenByTime[i].by = j.maxSeenByTime[i-1].rev, j.maxSeenByTime[i-1].op, j.maxSeenByTime[i-1].by
		}
	}
}

// maxSeenBefore returns the highest revision that any client had seen before the given time.
func (j *judge) maxSeenBefore(at time.Duration) sighting {
	i := sort.Search(len(j.maxSeenByTime), func(i int) bool { return j.maxSeenByTime[i].at >= at })
	if i == 0 {
		return sighting{rev: firstRevision - 1, by: "nobody"}
	}
	return j.maxSeenByTime[i-1]
}

// replay goes through the revisions in order, and finds the request that created each one.
func (j *judge) replay() {
	for _, rev := range j.finalHistory.revs {
		before := j.model.Revision
		if rev <= before {
			j.Violation("revision %d comes after %d in the history", rev, before)
			return
		}
		if rev > before+1 {
			j.counts.gaps += int(rev - before - 1)
			if !j.mayLeaveGaps {
				j.Violation("there is no revision between %d and %d", before, rev)
			}
		}
		events := eventValues(j.finalHistory.eventsByRev[rev])
		o := j.findOp(rev, events)
		if o != nil {
			o.createdRev = rev
			j.checkChange(o, rev, events)
		}
		j.checkRevokedLeases(rev, events)
		j.model.Apply(rev, events)
	}
	for _, o := range j.ops {
		switch {
		case o.outcome == refused:
			j.counts.refused++
		case o.outcome == unknown && o.createdRev == 0:
			j.counts.absent++
		}
	}
}

// findOp finds the request that created revision rev.
func (j *judge) findOp(rev int64, events []event) *op {
	if o := j.changes[rev]; o != nil {
		return o
	}
	for _, e := range events {
		if e.Removed {
			continue
		}
		o := j.byID[idIn(e.Value)]
		switch {
		case o == nil:
			j.Violation("revision %d has %v, which no request caused", rev, e)
		case o.createdRev != 0:
			j.Violation("revision %d has %v, and so has revision %d: %v", rev, e, o.createdRev, o)
		case o.outcome != unknown:
			j.Violation("revision %d has %v, of %v", rev, e, o)
		default:
			return o
		}
		return nil
	}
	return j.findDeleteOp(rev, events)
}

// findDeleteOp finds the request that created a revision that has only deletions.
func (j *judge) findDeleteOp(rev int64, events []event) *op {
	// If several requests fit, prefer the most specific one (the lowest rank). The more general requests remain
	// available to explain later revisions.
	rank := func(o *op) int {
		switch {
		case o.revoke != 0 && o.outcome == answered:
			return 0
		case len(o.guards) > 0:
			return 1
		case len(o.then) > 0 && o.then[0].end == "":
			return 2
		default:
			return 3
		}
	}
	best, tooLate := -1, -1
	for i, o := range j.removers {
		if o.revoke != 0 && o.outcome == answered && o.rev < rev {
			continue
		}
		if !slices.Equal(execute(modelView{j.model, j.model.Revision}, &o.request, rev).events, events) {
			continue
		}
		if j.maxSeenBefore(o.sentAt).rev >= rev {
			tooLate = i
			continue
		}
		if best < 0 || rank(o) < rank(j.removers[best]) {
			best = i
		}
	}
	switch {
	case best < 0 && tooLate >= 0:
		o := j.removers[tooLate]
		j.Violation("revision %d has the events %v, which only %v explains; but revision %d was seen before that request was sent",
			rev, events, o, j.maxSeenBefore(o.sentAt).rev)
		return nil
	case best < 0:
		j.Violation("revision %d has the events %v, which no request caused", rev, events)
		return nil
	}
	o := j.removers[best]
	j.removers = slices.Delete(j.removers, best, best+1)
	return o
}

// checkChange checks that o, applied to the previous state, produces the events of revision rev.
func (j *judge) checkChange(o *op, rev int64, events []event) {
	if o.revoke != 0 {
		j.revokedAt[o.revoke] = rev
	}
	x := execute(modelView{j.model, j.model.Revision}, &o.request, rev)
	if !slices.Equal(x.events, events) {
		j.Violation("revision %d, of %v, is %s", rev, o, keystate.Difference(x.events, events, event.String))
	}
	if o.outcome == unknown {
		j.counts.late++
		return
	}
	j.counts.acknowledged++
	if o.revoke == 0 {
		j.compare(o, x)
	}
}

// compare checks a response against the expected one.
func (j *judge) compare(o *op, x execution) {
	if x.succeeded != o.succeeded {
		j.Violation("%v: the guards held: %t, want %t", o, o.succeeded, x.succeeded)
		return
	}
	for i, want := range x.parts {
		if i >= len(o.parts) || !want.equal(o.parts[i]) {
			got := stepResult{}
			if i < len(o.parts) {
				got = o.parts[i]
			}
			j.Violation("%v: the answer of step %d is %v, want %v", o, i, got, want)
			return
		}
	}
}

// checkRevokedLeases checks that no key is attached to a revoked lease.
func (j *judge) checkRevokedLeases(rev int64, events []event) {
	j.removers = slices.DeleteFunc(j.removers, func(o *op) bool {
		// Record the revocations of leases that had no keys. Such a revocation produces no events, so take its revision
		// from its response.
		ended := o.revoke != 0 && o.outcome == answered && o.rev < rev
		if ended {
			j.revokedAt[o.revoke] = o.rev
		}
		return ended
	})
	for _, e := range events {
		if at, gone := j.revokedAt[e.Lease]; gone && e.Lease != 0 {
			j.Violation("revision %d has %v, whose lease was revoked at %d", rev, e, at)
		}
	}
}

// checkNoLostWrites checks that the history contains every acknowledged change.
func (j *judge) checkNoLostWrites() {
	for _, rev := range slices.Sorted(maps.Keys(j.changes)) {
		if o := j.changes[rev]; o.createdRev == 0 {
			j.Violation("lost: %v is not in the history, which ends at %d", o, j.finalHistory.last())
		}
	}
}

// checkReads checks the responses to requests that changed nothing.
func (j *judge) checkReads() {
	for _, o := range j.ops {
		switch {
		case o.outcome == refused && strings.Contains(o.failure, leaseNotFound):
			j.checkRefusal(o)
		case o.outcome != answered || o.grant || o.provesChange():
		case o.revoke != 0:
			if left := (modelView{j.model, o.rev}).attached(o.revoke); len(left) > 0 {
				j.Violation("%v: at that revision %v is still attached", o, left[0].Value())
			}
		case o.rev > j.finalHistory.last():
			j.Violation("%v: the history ends at %d", o, j.finalHistory.last())
		default:
			at := o.rev
			if old := o.then[0].rev; old != 0 {
				if at = old; old > o.rev {
					j.Violation("%v: the requested revision is in the future", o)
				}
			}
			j.compare(o, execute(modelView{j.model, at}, &o.request, 0))
			j.counts.reads++
		}
	}
}

// leaseNotFound is part of the error for a put with a lease that does not exist.
const leaseNotFound = "lease not found"

// checkRefusal checks that a "lease not found" error is justified. Some client must have sent a revocation of the lease
// before the error arrived.
func (j *judge) checkRefusal(o *op) {
	for _, s := range o.then {
		if s.lease == 0 {
			continue
		}
		for _, r := range j.ops {
			if r.revoke == s.lease && r.sentAt < o.returnedAt {
				return
			}
		}
	}
	j.Violation("%v: no client had revoked the lease", o)
}

// checkRealTimeOrder checks that the order of revisions agrees with real time.
func (j *judge) checkRealTimeOrder() {
	for _, o := range j.ops {
		at := o.rev
		if o.outcome != answered {
			at = o.createdRev
		}
		if o.serializable || at == 0 {
			continue
		}
		maxSeen := j.maxSeenBefore(o.sentAt)
		switch isChange := o.createdRev != 0; {
		case isChange && o.createdRev <= maxSeen.rev:
			j.Violation("%v made revision %d, but before it was sent, revision %d was seen by %s", o, o.createdRev, maxSeen.rev, maxSeen.observer())
		case !isChange && at < maxSeen.rev:
			j.Violation("%v: before it was sent, revision %d was seen by %s", o, maxSeen.rev, maxSeen.observer())
		}
	}
	j.checkCausality()
}

// checkCausality checks that each write was sent before any client saw its revision.
func (j *judge) checkCausality() {
	sent := make(map[int64]time.Duration, len(j.finalHistory.revs))
	for _, o := range j.ops {
		if o.createdRev != 0 {
			sent[o.createdRev] = o.sentAt
		}
	}
	// latest[i] is the time by which clients had sent all the writes up to revision revs[i].
	latest := make([]time.Duration, 0, len(j.finalHistory.revs))
	for i, rev := range j.finalHistory.revs {
		at := sent[rev]
		if i > 0 {
			at = max(at, latest[i-1])
		}
		latest = append(latest, at)
	}
	check := func(s sighting) {
		i := sort.Search(len(j.finalHistory.revs), func(i int) bool { return j.finalHistory.revs[i] > s.rev })
		if i > 0 && latest[i-1] > s.at {
			j.Violation("%s saw revision %d at %v, but a request up to that revision was sent only at %v", s.observer(), s.rev, s.at, latest[i-1])
		}
	}
	for _, s := range j.sightings {
		check(s)
	}
	for _, o := range j.ops {
		if o.outcome == answered {
			check(sighting{at: o.returnedAt, rev: o.rev, op: o})
		}
	}
}
