package checker

import (
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
)

// watchJudge compares the responses that a watcher received with the final history. It checks these properties:
//
//   - ordered: revisions arrive in order, and a revision's events arrive in the order of the request's steps;
//   - unique: no event is repeated, and no event is older than the start of the watch;
//   - atomic: all events of a revision arrive in one response, or in the fragments of one response. They are
//     never split across a broken stream;
//   - complete: no event is skipped, and each event matches the final history. An event includes the previous
//     state if that was requested;
//   - resumable: if a stream breaks and the watcher resumes where it left off, these properties still hold;
//   - progress: a revision is reported as progress only after all events up to that revision have arrived.
type watchJudge struct {
	*verdict
	*WatchLog
	// requests has judged the requests of the same history.
	requests *judge

	next          int64         // the first revision that has not been delivered
	parts         []eventHandle // the events received so far in a fragmented response
	prevs         []ItemHandle  // the PrevKv of each of these events
	correctEvents int           // number of correct events
	streamRev     int64         // the greatest revision delivered since the stream was opened
	begun         bool          // set once the field "next" has its initial value
	openedAt      time.Duration // when the client last requested the watch
}

// checkWatch checks the responses to a watch, and returns the number of correct events. If the watch lasted
// for the whole session, it must have received all its events up to [History.FinalRev].
func checkWatch(v *verdict, w *WatchLog, requests *judge) int {
	j := &watchJudge{verdict: v, WatchLog: w, requests: requests}
	for _, d := range w.deliveries {
		if !j.checkDelivery(d) {
			return j.correctEvents
		}
	}
	if !w.SessionLong {
		return j.correctEvents
	}
	if left := requests.Final.eventsIn(w.Key, w.End, j.next, requests.FinalRev); len(left) > 0 {
		j.Violation("%s only reached revision %d, and missed %d events from %v on", w.Name, j.next-1, len(left), left[0].Value())
	}
	return j.correctEvents
}

// checkDelivery reports whether the watcher's next response is correct. Checking stops at the first wrong response.
func (j *watchJudge) checkDelivery(d delivery) bool {
	if d.rev > j.requests.Final.Last() && d.kind != opened {
		j.Violation("%s received revision %d at %v; the history ends at %d", j.Name, d.rev, d.at, j.requests.Final.Last())
		return false
	}
	switch d.kind {
	case opened:
		j.parts = nil
		j.prevs = nil
		j.streamRev = 0
		j.openedAt = d.at
		if j.begun = d.rev != 0; j.begun {
			j.next = d.rev
		}
		return true
	case created:
		return j.checkCreated(d)
	case progress:
		return j.checkProgress(d)
	default:
		return j.checkEvents(d)
	}
}

// checkCreated learns the revision at which a watch "from now" begins.
func (j *watchJudge) checkCreated(d delivery) bool {
	if j.begun {
		return true
	}
	if seen := j.requests.maxSeenBefore(j.openedAt); j.requests.OneMember && d.rev < seen.rev {
		j.Violation("%s begins at revision %d, but before it was requested, revision %d was seen by %s", j.Name, d.rev, seen.rev, seen.observer())
		return false
	}
	j.next = d.rev + 1
	j.begun = true
	return true
}

func (j *watchJudge) checkProgress(d delivery) bool {
	// A resumed watch can meet a member that lags, unless there is only one. client/v3 resumes without telling.
	var atLeast int64
	switch {
	case j.requests.OneMember:
		atLeast = j.next - 1
	case !j.UsesClientv3:
		atLeast = j.streamRev
	}
	if d.rev < atLeast {
		j.Violation("%s received progress to %d at %v, after %d", j.Name, d.rev, d.at, atLeast)
		return false
	}
	if len(j.parts) > 0 {
		j.Violation("%s received progress to %d at %v amid the fragments of %v", j.Name, d.rev, d.at, j.parts[0].Value())
		return false
	}
	if left := j.requests.Final.eventsIn(j.Key, j.End, j.next, d.rev); len(left) > 0 {
		j.Violation("%s received progress to %d at %v, ahead of %d events from %v on", j.Name, d.rev, d.at, len(left), left[0].Value())
		return false
	}
	j.streamRev = max(j.streamRev, d.rev)
	j.next = max(j.next, d.rev+1)
	return true
}

func (j *watchJudge) checkEvents(d delivery) bool {
	j.parts = append(j.parts, d.events...)
	prev := d.prev
	if prev == nil {
		prev = make([]ItemHandle, len(d.events))
	}
	j.prevs = append(j.prevs, prev...)
	if d.fragment {
		if !j.Fragment {
			j.Violation("%s received fragments at %v, but did not request them", j.Name, d.at)
			return false
		}
		return true
	}
	got := j.parts
	prevs := j.prevs
	j.parts = nil
	j.prevs = nil
	from := got[0].Value().Mod
	to := got[len(got)-1].Value().Mod
	switch {
	case !slices.IsSortedFunc(got, func(a, b eventHandle) int { return int(a.Value().Mod - b.Value().Mod) }):
		j.Violation("%s received events out of order at %v: revisions %d to %d", j.Name, d.at, from, to)
		return false
	case from < j.next:
		j.Violation("%s received %v at %v, after everything up to %d", j.Name, got[0].Value(), d.at, j.next-1)
		return false
	case d.rev < to:
		j.Violation("%s received revision %d at %v in a response of revision %d", j.Name, to, d.at, d.rev)
		return false
	}
	if want := j.requests.Final.eventsIn(j.Key, j.End, j.next, to); !slices.Equal(want, got) {
		j.Violation("%s received revisions %d to %d at %v: %s", j.Name, j.next, to, d.at, keystate.Difference(want, got, formatEvent))
		return false
	}
	for i, e := range got {
		if !j.checkPrevKV(e.Value(), prevs[i]) {
			return false
		}
	}
	j.correctEvents += len(got)
	j.streamRev = max(j.streamRev, to)
	j.next = to + 1
	return true
}

// checkPrevKV reports whether got is the correct previous state (PrevKv) for the event e.
func (j *watchJudge) checkPrevKV(e event, got ItemHandle) bool {
	var want ItemHandle
	if j.Prev {
		want, _ = j.requests.model.At(e.Key, e.Mod-1)
	}
	if got == want {
		return true
	}
	show := func(h ItemHandle) string {
		if h == (ItemHandle{}) {
			return "nothing"
		}
		return h.Value().String()
	}
	j.Violation("%s received %v with the previous state %s, want %s", j.Name, e, show(got), show(want))
	return false
}
