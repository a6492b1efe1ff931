package checker

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// kill records a kill, a restart, and the first write after it.
func (s *scene) kill() {
	s.Runs[len(s.Runs)-1].EndedAt = s.now
	s.now += tick
	s.Runs = append(s.Runs, Run{FirstRev: s.do(putRequest("/mark")).Rev})
}

// send records a put that gets no answer, and has no effect yet.
func (s *scene) send(key string) *Op {
	o := timeOut(&Op{Request: putRequest(key), ID: int64(len(s.Ops) + 1), SentAt: s.now, ReturnedAt: s.now + tick})
	o.Then[0].Value = valueOf(o.ID, "")
	s.Ops = append(s.Ops, o)
	s.now += 2 * tick
	return o
}

// apply makes a request take effect now, whatever its client was told.
func (s *scene) apply(q Request) {
	rev := s.model.Revision + 1
	s.applyAndDeliver(rev, execute(modelView{s.model, rev - 1}, &q, rev).events, s.now)
	s.now += tick
}

// acknowledge answers o with a revision, without applying it.
func acknowledge(o *Op, rev int64) {
	o.Outcome = Answered
	o.Answer = Answer{Rev: rev, Succeeded: true, Parts: []StepResult{{}}}
}

// alter changes the only event of a revision, for all watchers.
func (s *scene) alter(rev int64, change func(*event)) {
	e := s.Final.eventsByRev[rev][0].Value()
	change(&e)
	s.Final.eventsByRev[rev] = internEvents([]event{e})
	s.watch.deliveries[s.deliveryIndex(rev)].events = s.Final.eventsByRev[rev]
}

// putWithLease puts a key with a lease of two seconds, which is requested at time 0.
func (s *scene) putWithLease() (lease int64) {
	lease = s.do(Request{Grant: 2 * time.Second}).Lease
	s.do(Request{Then: []Step{{Verb: Put, Key: "/k", Lease: lease}}})
	return lease
}

// expireAt lets the lease of putWithLease expire at the given time.
func (s *scene) expireAt(at time.Duration) {
	lease := s.putWithLease()
	s.now = at
	s.apply(Request{Revoke: lease})
}

// TestHistoriesWithKills plants faults in histories of one member that is killed and restarted.
func TestHistoriesWithKills(t *testing.T) {
	for name, c := range map[string]struct {
		play func(s *scene)
		want string // the expected violation; "" for none
	}{
		"all is well": {func(s *scene) {
			s.do(putRequest("/k"))
			s.do(putRequest("/k"))
			s.do(deleteRequest("/k", ""))
			s.do(Request{Then: []Step{{Verb: Get, Key: "/k", Rev: 3}}})
			s.do(getRequest("/k"))
			s.kill()
		}, ""},
		"unacknowledged, there": {func(s *scene) {
			s.apply(s.send("/k").Request)
			s.kill()
		}, ""},
		"unacknowledged, not there": {func(s *scene) {
			s.send("/k")
			s.kill()
		}, ""},
		"unacknowledged, after the restart": {func(s *scene) {
			o := s.send("/k")
			s.kill()
			s.apply(o.Request)
		}, "was sent before a kill"},
		"an unacknowledged removal, after the restart": {func(s *scene) {
			s.do(putRequest("/k"))
			o := s.send("/k")
			o.Request = deleteRequest("/k", "")
			s.kill()
			s.apply(o.Request)
		}, "no request caused"},
		"unacknowledged, twice": {func(s *scene) {
			o := s.send("/k")
			s.apply(o.Request)
			s.apply(o.Request)
			s.kill()
		}, "and so has revision 2"},
		"unacknowledged, half": {func(s *scene) {
			o := s.send("/k")
			s.apply(o.Request)
			o.Then = append(o.Then, Step{Verb: Put, Key: "/l", Value: o.Then[0].Value})
			s.kill()
		}, "is 1, want 2"},
		"acknowledged, lost": {func(s *scene) {
			s.do(putRequest("/k"))
			s.lose(2)
			s.kill()
		}, "not in the history"},
		"acknowledged, its revision given to another": {func(s *scene) {
			acknowledge(s.send("/k"), 2)
			s.kill()
		}, "revision 2 was seen by"},
		"acknowledged, at another revision": {func(s *scene) {
			s.do(putRequest("/k")).Rev = 3
			s.model.Revision++
			s.kill()
		}, "answered at revision 3"},
		"acknowledged, with another value": {func(s *scene) {
			s.do(putRequest("/k"))
			s.alter(2, func(e *event) { e.Value = "x" })
			s.kill()
		}, "want put /k=1"},
		"acknowledged, with a wrong version": {func(s *scene) {
			s.do(putRequest("/k"))
			s.alter(2, func(e *event) { e.Version = 7 })
			s.kill()
		}, "want put /k=1@2/2/1"},
		"acknowledged, with a wrong previous state": {func(s *scene) {
			s.do(putRequest("/k")).Parts[0].Items = s.model.Scan("/k", "", 2)
			s.kill()
		}, "the answer of step 0 is"},
		"two told the same revision": {func(s *scene) {
			o := s.send("/k")
			acknowledge(o, 2)
			o.ReturnedAt = s.do(putRequest("/k")).ReturnedAt
		}, "revision 2 was given twice"},
		"an older revision than one told before": {func(s *scene) {
			s.do(putRequest("/k"))
			old := s.do(getRequest("/k"))
			s.do(putRequest("/k"))
			s.do(getRequest("/k")).Answer = old.Answer
		}, "revision 3 was seen by"},
		"an older revision in a serializable read": {func(s *scene) {
			old := s.do(getRequest("/k"))
			s.do(putRequest("/k"))
			o := s.do(getRequest("/k"))
			o.Serializable = true
			o.Answer = old.Answer
		}, "revision 2 was seen by"},
		"an older revision in a new watch": {func(s *scene) {
			s.do(putRequest("/k"))
			w := NewWatchLog("a new watch", everything, everything, 0)
			w.Open(s.now)
			w.RecordCreated(s.now, 1)
			s.Watches = append(s.Watches, w)
		}, "begins at revision 1"},
		"a wrong read": {func(s *scene) {
			s.do(putRequest("/k"))
			old := s.do(getRequest("/k"))
			s.do(putRequest("/k"))
			s.do(getRequest("/k")).Parts = old.Parts
		}, "want 1 [/k=3@2/3/2]"},
		"refused, and there": {func(s *scene) {
			s.do(putRequest("/k"))
			s.apply(Request{Then: s.do(casRequest("/k", 9)).Then})
		}, "answered at revision 2"},
		"refused, though it should not": {func(s *scene) {
			s.do(putRequest("/k"))
			s.do(casRequest("/k", 9)).Guards[0].Mod = 2
		}, "the guards held: false, want true"},
		"applied, though its guard did not hold": {func(s *scene) {
			s.do(putRequest("/k"))
			s.do(casRequest("/k", 2)).Guards[0].Mod = 9
		}, "the guards held: true, want false"},
		"a removal that nobody asked for": {func(s *scene) {
			s.do(putRequest("/k"))
			s.apply(deleteRequest("/k", ""))
		}, "no request caused"},
		"a gap at a kill": {func(s *scene) {
			s.do(putRequest("/k"))
			s.model.Revision += 2
			s.kill()
		}, ""},
		"a gap at a kill, of a revision that was seen": {func(s *scene) {
			s.do(putRequest("/k"))
			s.model.Revision++
			s.do(getRequest("/k"))
			s.kill()
		}, "no revision between 2 and 4"},
		"a gap at a kill, below an acknowledged write": {func(s *scene) {
			s.do(putRequest("/k"))
			s.model.Revision++
			s.do(putRequest("/l"))
			s.watch.deliveries[s.deliveryIndex(4)].at = s.now + tick // after the kill
			s.kill()
		}, ""},
		"a gap at a kill, below a progress notification": {func(s *scene) {
			s.do(putRequest("/k"))
			s.model.Revision++
			s.watch.RecordEvents(s.now, 3, false, nil)
			s.now += tick
			s.kill()
		}, "no revision between 2 and 4"},
		"a gap elsewhere": {func(s *scene) {
			s.do(putRequest("/k"))
			s.model.Revision++
			s.do(putRequest("/k"))
			s.kill()
		}, "no revision between 2 and 4"},
		"a gap at a change of the leader": {func(s *scene) {
			s.Runs[0].MayLeaveGaps = true
			s.model.Revision++
			s.do(putRequest("/k"))
			s.kill()
		}, ""},
		"a gap in the run after a change of the leader": {func(s *scene) {
			s.Runs[0].MayLeaveGaps = true
			s.kill()
			s.model.Revision++
			s.do(putRequest("/k"))
		}, "no revision between 2 and 4"},
		"a history that changes": {func(s *scene) {
			s.do(putRequest("/k"))
			s.kill()
			w := NewWatchLog("a replay", everything, everything, FirstRevision)
			w.Open(s.now)
			w.record(delivery{at: s.now, kind: events, rev: 3, events: internEvents([]event{{Item: item{Key: "/k", Value: "x", Mod: 2}}})})
			s.Watches = append(s.Watches, w)
		}, "a replay received revisions 2 to 2"},
		"an event twice": {func(s *scene) {
			s.do(putRequest("/k"))
			s.watch.record(s.watch.deliveries[s.deliveryIndex(2)])
		}, "after everything up to 2"},
		"an event after its progress": {func(s *scene) {
			s.do(putRequest("/k"))
			s.watch.deliveries = slices.Insert(s.watch.deliveries, s.deliveryIndex(2), delivery{at: s.now, kind: progress, rev: 2})
		}, "ahead of 1 events"},
		"progress that goes back": {func(s *scene) {
			s.do(putRequest("/k"))
			s.watch.Open(s.now)
			s.watch.RecordEvents(s.now, 1, false, nil)
		}, "progress to 1 at 4ms, after 2"},
		"an event of another watcher only": {func(s *scene) {
			s.do(putRequest("/k"))
			s.watch.deliveries = s.watch.deliveries[:s.deliveryIndex(2)]
		}, "missed 1 events"},
		"a wrong previous state in an event": {func(s *scene) {
			s.do(putRequest("/k"))
			s.do(putRequest("/k"))
			s.watch.deliveries[s.deliveryIndex(3)].prev = s.model.Scan("/k", "", 3)
		}, "with the previous state /k=2@2/3/2"},
		"a lease that ends in time":  {func(s *scene) { s.expireAt(2 * time.Second) }, ""},
		"a lease that ends too soon": {func(s *scene) { s.expireAt(1999 * time.Millisecond) }, "the expiry of lease 1"},
		"a lease that ends after a restart": {func(s *scene) {
			lease := s.putWithLease()
			s.now = 2*time.Second + tick
			s.kill()
			s.apply(Request{Revoke: lease})
		}, ""},
		"a revocation": {func(s *scene) { s.do(Request{Revoke: s.putWithLease()}) }, ""},
		"a revocation at another revision": {func(s *scene) {
			o := s.do(Request{Revoke: s.putWithLease()})
			later := s.do(putRequest("/l"))
			o.Rev = later.Rev
			o.ReturnedAt = later.ReturnedAt
		}, "revision 3 has the events [del /k@3]"},
		"a revocation without effect": {func(s *scene) {
			s.do(Request{Revoke: s.putWithLease()}).Rev = 2
			s.lose(3)
		}, "is still attached"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			s.OneMember = true
			s.Runs = []Run{{FirstRev: FirstRevision - 1}}
			s.Watches = []*WatchLog{s.watch}
			c.play(s)
			s.FinalRev = s.Final.Last()
			var v verdict
			Check(&v, &s.History)
			_, lines := v.Violations()
			if c.want == "" {
				require.Empty(t, lines)
			} else {
				require.Contains(t, strings.Join(lines, "\n"), c.want)
			}
		})
	}
}
