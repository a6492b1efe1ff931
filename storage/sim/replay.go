package sim

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// A Replay checks a recording of concurrent calls. It runs them on the model in revision order, and compares the
// responses. A failed call has no revision, so the replay tries each possible revision until the model gives the same
// error.
//
// REQUIRES: each lease is used by only one worker, and only worker 0 compacts.
type Replay struct {
	Model *Model
	Calls []*Call
	// UpTo is the last revision to replay, or 0 for no limit.
	UpTo int64
	// EventsAt returns the store's events at a revision. The replay uses them to find out which unanswered call created
	// that revision. EventsAt may be nil if every write was answered and Crash is 0.
	EventsAt func(revision int64) ([]*mvccpb.Event, error)
	// Crash is the logical time at which the store crashed, or 0 if it did not.
	//
	// A crash can leave a gap in the revisions: one group loses the unacknowledged revision 8, while another keeps
	// revision 9. If Crash is set, the replay skips lost revisions, and ignores mismatches in calls that may have read
	// a lost write.
	Crash int64
	// Compacted is the store's compacted revision after the calls, or 0. If a Compact call got no response, the replay
	// uses this value to tell whether the call succeeded.
	Compacted int64

	// queues holds, for each worker, the calls that have not been run through the model yet.
	queues [][]*Call
	// callByRevision maps a revision to the acknowledged call that created it.
	callByRevision map[int64]*Call
	bounds         bounds
	// gap is set once the replay has skipped a revision that the store lost when it crashed.
	gap bool
	// compacted lists the compactions so far, oldest first.
	compacted []compaction
	// unansweredCompact is the call that caused the store's last compaction but got no response, or nil if there is
	// none.
	unansweredCompact *Call
}

// compaction is a compacted revision, with the time at which the next compaction superseded it.
type compaction struct {
	revision int64
	// supersededAt is the logical time at which the next compaction was acknowledged.
	supersededAt int64
}

// Run replays the recorded calls on the model. Afterwards the model has the state that the store should have.
func (r *Replay) Run() error {
	r.bounds = newBounds(r.Calls)
	if err := r.enqueueCalls(); err != nil {
		return err
	}
	r.compacted = []compaction{{r.Model.compacted, math.MaxInt64}}
	if err := r.replayReadOnly(); err != nil {
		return err
	}
	last := r.UpTo
	if last == 0 {
		last = math.MaxInt64
	}
	for r.Model.revision < last {
		done, err := r.advance()
		if err != nil {
			return err
		}
		if done {
			break
		}
		if err := r.replayReadOnly(); err != nil {
			return err
		}
	}
	return r.checkAllReplayed()
}

// enqueueCalls appends each call to its worker's queue in r.queues. It records in r.callByRevision which call created
// each revision.
func (r *Replay) enqueueCalls() error {
	r.callByRevision = map[int64]*Call{}
	for _, c := range r.Calls {
		for len(r.queues) <= c.Worker {
			r.queues = append(r.queues, nil)
		}
		r.queues[c.Worker] = append(r.queues[c.Worker], c)
		if op, ok := c.Op.(*evaluate.Compact); ok && c.Unknown && op.Revision == r.Compacted {
			r.unansweredCompact = c
		}
		if c.Unknown || c.Err != nil {
			continue
		}
		low, _ := r.bounds.revisionRange(c)
		if c.Result.Revision < low {
			return fmt.Errorf("sim: a call returned a lower revision than an earlier call\nlater call:\n%s\nearlier call:\n%s",
				c, r.bounds.newestBefore(c))
		}
		if !didModifyKey(c.Op, c.Result) {
			continue
		}
		if c.Result.Revision == low {
			return fmt.Errorf("sim: the revision did not advance: a write returned the same revision as an earlier call\nwrite: %s\nearlier call: %s",
				c, r.bounds.newestBefore(c))
		}
		if other := r.callByRevision[c.Result.Revision]; other != nil {
			return fmt.Errorf("sim: two changes have the same revision:\n%s\n%s", other, c)
		}
		r.callByRevision[c.Result.Revision] = c
	}
	return nil
}

// didModifyKey reports whether an operation modified a key, judging by the operation's result. It returns false for a
// LeaseRevoke, whose result does not tell whether keys were deleted.
func didModifyKey(op evaluate.Op, res evaluate.Result) bool {
	switch op := op.(type) {
	case *evaluate.Put:
		return true
	case *evaluate.DeleteRange:
		return res.Deleted > 0
	case *evaluate.Txn:
		branch := op.Failure
		if res.Succeeded {
			branch = op.Success
		}
		for i, o := range branch {
			if i < len(res.Responses) && didModifyKey(o, res.Responses[i]) {
				return true
			}
		}
	}
	return false
}

// advance moves the model forward by one revision, by replaying the call that created that revision. If no revisions
// are left, done is true.
func (r *Replay) advance() (done bool, err error) {
	revision := r.Model.revision + 1
	if lost, err := r.skipIfLost(revision); lost || err != nil {
		return false, err
	}
	if c := r.callByRevision[revision]; c != nil {
		if r.queues[c.Worker][0] != c {
			return false, fmt.Errorf("sim: the revisions of these two calls contradict the order in which their worker made them\n%s\n%s",
				r.queues[c.Worker][0], c)
		}
		if diff := r.try(c); diff != nil {
			return false, diff
		}
		return false, r.confirmRevision(c, revision)
	}
	for _, q := range r.queues {
		if len(q) == 0 || q[0].Unknown || q[0].Err != nil || q[0].Result.Revision != revision {
			continue
		}
		if op, ok := q[0].Op.(*evaluate.LeaseRevoke); ok && len(r.Model.attached(op.ID)) > 0 {
			if diff := r.try(q[0]); diff != nil {
				return false, diff
			}
			return false, r.confirmRevision(q[0], revision)
		}
	}
	if r.EventsAt == nil {
		return true, nil
	}
	return r.replayUnanswered(revision)
}

// skipIfLost reports whether the store lost the given revision in a crash (see Replay.Crash). If so, it advances the
// model past that revision.
func (r *Replay) skipIfLost(revision int64) (bool, error) {
	if r.Crash == 0 || revision >= r.UpTo {
		return false, nil
	}
	// sawRevision[w] is set if worker w's first queued call succeeded and returned the given revision.
	sawRevision := make([]bool, len(r.queues))
	for w, q := range r.queues {
		sawRevision[w] = len(q) > 0 && !q[0].Unknown && q[0].Err == nil && q[0].Result.Revision == revision
		if sawRevision[w] && q[0].End <= r.Crash {
			return false, nil // A call returned this revision before the crash, so the revision is required to survive.
		}
	}
	if events, err := r.EventsAt(revision); err != nil || len(events) > 0 {
		return false, err
	}
	// The revision was lost. The store keeps running for a moment after a simulated crash, so some calls may still have
	// returned this revision. Those results need not be durable, so stop checking the workers that received them.
	for w := range sawRevision {
		if sawRevision[w] {
			r.queues[w] = nil
			maps.DeleteFunc(r.callByRevision, func(_ int64, c *Call) bool { return c.Worker == w })
		}
	}
	r.Model.revision = revision
	r.gap = true
	return true, nil
}

// confirmRevision checks that c has brought the model to the given revision, and removes c from its worker's queue.
func (r *Replay) confirmRevision(c *Call, revision int64) error {
	if r.Model.revision != revision {
		return fmt.Errorf("sim: the call should have created revision %d, but the model is at revision %d:\n%s", revision, r.Model.revision, c)
	}
	r.queues[c.Worker] = r.queues[c.Worker][1:]
	return nil
}

// replayUnanswered finds the unanswered call that created the given revision, and runs that call on the model. If the
// store has no such revision, the replay is over, and done is true.
func (r *Replay) replayUnanswered(revision int64) (done bool, err error) {
	events, err := r.EventsAt(revision)
	if err != nil || len(events) == 0 {
		return true, err
	}
	// Try each unanswered call until one produces the same events as the store.
	want := FormatEvents(events, false)
	var next []string
	for _, q := range r.queues {
		if len(q) == 0 {
			continue
		}
		if q[0].Unknown && r.tryUnanswered(q[0], want) {
			return false, r.confirmRevision(q[0], revision)
		}
		next = append(next, q[0].String())
	}
	return false, fmt.Errorf("sim: no recorded call produces these events of revision %d:\n%s\nthe workers' next calls:\n%s",
		revision, want, strings.Join(next, "\n"))
}

// tryUnanswered runs a call in the model, and reports whether it creates a revision with the given events. If not, the
// model is left unchanged.
func (r *Replay) tryUnanswered(c *Call, events string) bool {
	revision := r.Model.revision + 1
	latest := r.Model.compacted
	for _, compacted := range r.compactedSeenBy(c) {
		rollBack := r.Model.savepoint()
		r.Model.compacted = compacted
		if _, err := r.Model.Do(c.Op); err == nil && r.Model.revision == revision {
			got, err := r.Model.Changes([]byte{0}, []byte{0}, revision, revision)
			if err == nil && FormatEvents(got, false) == events {
				r.Model.compacted = latest
				return true
			}
		}
		rollBack()
	}
	return false
}

// compactedSeenBy returns the compacted revisions that a call could have seen, newest first. The call may have run before
// or after a concurrent Compact.
func (r *Replay) compactedSeenBy(c *Call) (revisions []int64) {
	if u := r.unansweredCompact; u != nil && u.Begin < c.End && r.Compacted <= r.Model.revision {
		revisions = append(revisions, r.Compacted)
	}
	for _, last := range slices.Backward(r.compacted) {
		if last.supersededAt < c.Begin {
			break
		}
		revisions = append(revisions, last.revision)
	}
	return revisions
}

// replayReadOnly replays the calls that ran at the model's current revision and created no new revision, such as reads.
// It removes these calls from the front of each queue.
func (r *Replay) replayReadOnly() error {
	for w := range r.queues {
		for len(r.queues[w]) > 0 {
			replayed, err := r.replayReadOnlyCall(r.queues[w][0])
			if err != nil {
				return err
			}
			if !replayed {
				break
			}
			r.queues[w] = r.queues[w][1:]
		}
	}
	return nil
}

func (r *Replay) replayReadOnlyCall(c *Call) (bool, error) {
	now := r.Model.revision
	switch low, high := r.bounds.revisionRange(c); {
	case c.Unknown:
		return !Writes(c.Op), nil
	case r.gap && c.End > r.Crash && r.callByRevision[c.Result.Revision] != c && (c.Err != nil || c.Result.Revision <= now):
		// Run the call, but accept any result. The call may have read a write that was lost in the crash, and the model
		// does not have that write.
		_ = r.try(c)
		return true, nil
	case c.Err != nil:
		if now < low {
			return false, nil
		}
		diff := r.try(c)
		if diff != nil && now >= high {
			return false, diff
		}
		return diff == nil, nil
	case c.Result.Revision > now || r.callByRevision[c.Result.Revision] == c:
		return false, nil
	case c.Result.Revision < now:
		return false, fmt.Errorf("sim: cannot replay a call whose result has a revision below %d:\n%s", now, c)
	default:
		return true, r.try(c)
	}
}

// try runs a call in the model. If the model's answer differs from the recorded one, try returns an error and leaves
// the model unchanged.
func (r *Replay) try(c *Call) error {
	var diff error
	latest := r.Model.compacted
	compact, compacts := c.Op.(*evaluate.Compact)
	for _, compacted := range r.compactedSeenBy(c) {
		if compacts && compacted != latest {
			break
		}
		rollBack := r.Model.savepoint()
		r.Model.compacted = compacted
		res, err := r.Model.Do(c.Op)
		if d := checkSameAnswer(FormatResult(c.Op, c.Result, c.Err), FormatResult(c.Op, res, err)); d != nil {
			diff = fmt.Errorf("%w\n%s", d, c)
			rollBack()
			continue
		}
		r.Model.compacted = latest
		if compacts && err == nil {
			r.Model.compacted = compact.Revision
			r.compacted[len(r.compacted)-1].supersededAt = c.End
			r.compacted = append(r.compacted, compaction{compact.Revision, math.MaxInt64})
		}
		return nil
	}
	return diff
}

// checkAllReplayed returns an error if a call with a known outcome has not been replayed.
func (r *Replay) checkAllReplayed() error {
	for _, q := range r.queues {
		if len(q) == 0 || q[0].Unknown {
			continue
		}
		c := q[0]
		low, high := r.bounds.revisionRange(c)
		if c.Err == nil {
			low = c.Result.Revision
			high = c.Result.Revision
		}
		if r.UpTo == 0 || (low <= r.UpTo && high <= r.UpTo) {
			return fmt.Errorf("sim: none of the replayed revisions (up to %d) matches this call's result:\n%s",
				r.Model.revision, c)
		}
	}
	return nil
}
