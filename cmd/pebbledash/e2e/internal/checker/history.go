package checker

import (
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// History is everything that a session has recorded.
type History struct {
	Ops     []*Op
	Watches []*WatchLog
	// Final holds the events that the requests and the watches are compared with.
	Final *FinalHistory
	// FinalRev is the revision that all session-long watches must have reached.
	FinalRev int64

	// MayLeaveGaps is set if faults can cause revisions to be skipped at any time.
	MayLeaveGaps bool
	// Runs lists the times between kills of the whole store, if the session knows them. A request that is absent when
	// the restarted store makes its first write must never appear later. A kill can leave a gap in the revisions, but
	// only above every revision that a watch has reached, and only of revisions that no answer has shown.
	Runs []Run
	// OneMember is set if the clients talk to one member, and no library repeats their requests. That member must never
	// show an older state: not to serializable reads, new watches or resumed ones. Its answer to a revocation must name
	// the revision that deleted the keys.
	OneMember bool
}

// A Run is the time from a start of the store until it is killed.
type Run struct {
	// FirstRev is the revision of a write that was acknowledged after the start, before the load began.
	FirstRev int64
	// EndedAt is a time at which the store was dead, and all requests had returned. The last run needs none.
	EndedAt time.Duration
	// MayLeaveGaps is set if the leader might have changed during the run.
	MayLeaveGaps bool
}

// Counts holds the totals for the summary at the end of a test.
type Counts struct {
	Revisions    int // revisions that exist
	Gaps         int // revisions that do not exist
	Acknowledged int // acknowledged changes that are in the history
	Late         int // changes that are in the history, but whose outcome the client never learned
	Absent       int // requests of unknown outcome that are not in the history
	Refused      int // requests that had no effect
	Expired      int // leases whose expiry deleted keys
	Reads        int // checked responses to reads
	Events       int // correct events, of all watches
}

// Check runs all checks on a history, and reports the violations to v.
//
// REQUIRES: no client or watcher is running.
func Check(v *keystate.Verdict, h *History) Counts {
	j := checkHistory(v, h)
	counts := j.counts
	counts.Revisions = len(h.Final.revs)
	for _, w := range h.Watches {
		counts.Events += checkWatch(v, w, j)
	}
	linearize(v, j, windowOps)
	return counts
}
