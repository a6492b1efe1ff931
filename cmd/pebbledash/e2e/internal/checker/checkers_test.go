package checker

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	"unique"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// scene is a synthetic session: a correct store, its clients, and a watcher of all keys. Tests plant faults in it.
type scene struct {
	History
	model *model
	watch *WatchLog
	now   time.Duration
	lease int64
}

func newScene() *scene {
	s := &scene{History: History{Final: newFinalHistory()}, model: newModel(), watch: NewWatchLog("a watch", everything, everything, FirstRevision)}
	s.watch.Prev = true
	s.watch.SessionLong = true
	s.watch.Open(0)
	s.watch.record(delivery{kind: created, rev: FirstRevision - 1})
	return s
}

// tick is the duration of a request.
const tick = 2 * time.Millisecond

// do sends, executes and answers a request.
func (s *scene) do(q Request) *Op {
	o := &Op{
		Request: q, ID: int64(len(s.Ops) + 1), Client: "a client",
		SentAt: s.now, ReturnedAt: s.now + tick, Outcome: Answered,
	}
	s.now += 2 * tick
	for _, steps := range [][]Step{o.Then, o.Else} {
		for i := range steps {
			if steps[i].Verb == Put {
				steps[i].Value = valueOf(o.ID, "")
			}
		}
	}
	s.Ops = append(s.Ops, o)
	s.execute(o)
	return o
}

// execute runs a request on the scene's model of the store.
func (s *scene) execute(o *Op) {
	if o.Grant != 0 {
		s.lease++
		o.Answer = Answer{Rev: s.model.Revision, Succeeded: true, Lease: s.lease}
		return
	}
	rev := s.model.Revision + 1
	at := modelView{s.model, s.model.Revision}
	if len(o.Then) == 1 && o.Then[0].Rev != 0 {
		at.rev = o.Then[0].Rev
	}
	x := execute(at, &o.Request, rev)
	if len(x.events) > 0 {
		s.applyAndDeliver(rev, x.events, o.ReturnedAt)
	}
	o.Answer = Answer{Rev: s.model.Revision, Succeeded: x.succeeded, Parts: x.parts}
}

// applyAndDeliver applies a revision, and delivers it to the watcher.
func (s *scene) applyAndDeliver(rev int64, all []event, at time.Duration) {
	d := delivery{at: at, kind: events, rev: rev, prev: make([]ItemHandle, len(all))}
	for i, e := range all {
		d.prev[i], _ = s.model.At(e.Key, s.model.Revision)
	}
	d.events = internEvents(all)
	s.Final.add(rev, d.events)
	s.model.Apply(rev, all)
	s.watch.record(d)
}

// verdicts returns the violations found by checkHistory, linearize and checkWatch, in that order.
func (s *scene) verdicts() (string, string, string) {
	var v [3]verdict
	s.Watches = []*WatchLog{s.watch}
	s.FinalRev = s.Final.Last()
	j := checkHistory(&v[0], &s.History)
	linearize(&v[1], j, windowOps)
	checkWatch(&v[2], s.watch, j)
	var said [3]string
	for i := range v {
		_, lines := v[i].Violations()
		said[i] = strings.Join(lines, "\n")
	}
	return said[0], said[1], said[2]
}

func internEvents(events []event) []eventHandle {
	all := make([]eventHandle, 0, len(events))
	for _, e := range events {
		all = append(all, unique.Make(e))
	}
	return all
}

func putRequest(key string) Request { return Request{Then: []Step{{Verb: Put, Key: key, Prev: true}}} }
func getRequest(key string) Request { return Request{Then: []Step{{Verb: Get, Key: key}}} }
func deleteRequest(key, end string) Request {
	return Request{Then: []Step{{Verb: Delete, Key: key, End: end, Prev: true}}}
}

func casRequest(key string, mod int64) Request {
	return Request{
		Txn: true, Guards: []Guard{{key, mod}},
		Then: []Step{{Verb: Put, Key: key}}, Else: []Step{{Verb: Get, Key: key}},
	}
}

// lose removes a revision from the final history and from the watcher's log.
func (s *scene) lose(rev int64) {
	s.Final.revs = slices.DeleteFunc(s.Final.revs, func(r int64) bool { return r == rev })
	delete(s.Final.eventsByRev, rev)
	s.watch.deliveries = slices.DeleteFunc(s.watch.deliveries, func(d delivery) bool { return d.kind == events && d.rev == rev })
}

// deliveryIndex finds the delivery that holds the events of revision rev, and returns its index in s.watch.deliveries.
func (s *scene) deliveryIndex(rev int64) int {
	return slices.IndexFunc(s.watch.deliveries, func(d delivery) bool { return d.kind == events && d.rev == rev })
}

// timeOut changes o into a request that timed out, so that its outcome is unknown.
func timeOut(o *Op) *Op {
	o.Outcome = Unknown
	o.Failure = "deadline exceeded"
	o.Answer = Answer{}
	return o
}

// TestCheckersOnHandwrittenHistories runs the checkers on handwritten histories, both correct and faulty. Each case
// states which checkers must report a violation.
func TestCheckersOnHandwrittenHistories(t *testing.T) {
	const found = "finds no order"
	for name, c := range map[string]struct {
		play                    func(s *scene)
		judge, porcupine, watch string // the violation that each checker must report; "" for none
	}{
		"all is well": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			s.do(casRequest("/a", 2))
			s.do(casRequest("/a", 2))
			s.do(getRequest("/a"))
			s.do(Request{Then: []Step{{Verb: Get, Key: "/", End: "0", Rev: 3}}})
			s.do(deleteRequest("/a", ""))
			s.do(deleteRequest("/a", ""))
			s.do(Request{Then: []Step{{Verb: Get, Key: "/", End: "0", Limit: 1}}})
			l := s.do(Request{Grant: time.Hour})
			s.do(Request{Txn: true, Then: []Step{{Verb: Put, Key: "/a", Lease: l.Lease}, {Verb: Put, Key: "/c", Lease: l.Lease}, {Verb: Get, Key: "/", End: "0"}}})
			s.do(Request{Revoke: l.Lease})
			s.do(Request{Revoke: l.Lease})
			s.watch.record(delivery{at: s.now, kind: progress, rev: 7})
		}},
		"of unknown outcome, there": {play: func(s *scene) {
			s.do(putRequest("/a"))
			timeOut(s.do(putRequest("/a")))
			timeOut(s.do(deleteRequest("/a", "")))
			s.do(getRequest("/a"))
		}},
		"of unknown outcome, not there": {play: func(s *scene) {
			s.do(putRequest("/a"))
			timeOut(s.do(putRequest("/a")))
			s.lose(3)
		}},
		"of unknown outcome, there later": {play: func(s *scene) {
			s.do(putRequest("/a"))
			o := timeOut(s.do(putRequest("/a")))
			s.Ops[1] = s.do(getRequest("/a"))
			s.Ops[2] = o
			o.SentAt = 2 * tick
			o.ReturnedAt = 2*tick + 1
		}},
		"of unknown outcome, twice": {play: func(s *scene) {
			timeOut(s.do(putRequest("/a")))
			s.applyAndDeliver(3, []event{{Item: item{Key: "/a", Value: valueOf(1, ""), Create: 2, Mod: 3, Version: 2}}}, s.now)
		}, judge: "and so has revision 2", porcupine: found},
		"of unknown outcome, before it was sent": {play: func(s *scene) {
			s.do(putRequest("/a"))
			o := timeOut(s.do(deleteRequest("/a", "")))
			s.do(putRequest("/b"))
			o.SentAt = s.now
		}, judge: "before that request was sent", porcupine: found},
		"of unknown outcome, half": {play: func(s *scene) {
			timeOut(s.do(Request{Txn: true, Then: []Step{{Verb: Put, Key: "/a"}, {Verb: Put, Key: "/b"}}}))
			s.Final.eventsByRev[2] = s.Final.eventsByRev[2][:1]
		}, judge: "is 1, want 2", porcupine: found, watch: ": 2, want 1"},
		"a lost write": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			s.lose(3)
		}, judge: "lost: #2", porcupine: found},
		"a lost write, with others behind it": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			s.do(putRequest("/c"))
			s.do(getRequest("/b"))
			s.lose(3)
		}, judge: "lost: #2", porcupine: found},
		"a lost write, its revision given to another": {play: func(s *scene) {
			s.do(putRequest("/a"))
			timeOut(s.do(putRequest("/b")))
			o := *s.Ops[1]
			o.ID = 3
			o.Outcome = Answered
			o.Answer = Answer{Rev: 3, Succeeded: true, Parts: []StepResult{{}}}
			o.Then = []Step{{Verb: Put, Key: "/b", Value: valueOf(3, ""), Prev: true}}
			s.Ops = append(s.Ops, &o)
		}, judge: "revision 3, of #3", porcupine: found},
		"a stale read": {play: func(s *scene) {
			s.do(putRequest("/a"))
			old := s.do(getRequest("/a"))
			s.do(putRequest("/a"))
			o := s.do(getRequest("/a"))
			o.Answer = old.Answer
		}, judge: "before it was sent, revision 3 was seen by", porcupine: found},
		"a stale read with a new header": {play: func(s *scene) {
			s.do(putRequest("/a"))
			old := s.do(getRequest("/a"))
			s.do(putRequest("/a"))
			s.do(getRequest("/a")).Parts = old.Parts
		}, judge: "the answer of step 0 is", porcupine: found},
		"a stale list of one group": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			s.do(putRequest("/a"))
			o := s.do(Request{Then: []Step{{Verb: Get, Key: "/", End: "0"}}})
			old, _ := s.model.At("/a", 2)
			o.Parts[0].Items[0] = old
		}, judge: "the answer of step 0 is", porcupine: found},
		"a stale read behind a watch": {play: func(s *scene) {
			s.do(putRequest("/a"))
			old := s.do(getRequest("/a"))
			timeOut(s.do(putRequest("/a")))
			s.do(getRequest("/a")).Answer = old.Answer
		}, judge: "before it was sent, revision 3 was seen by a watch"},
		"a read of the future": {play: func(s *scene) {
			s.do(putRequest("/a"))
			o := s.do(getRequest("/a"))
			s.do(putRequest("/a"))
			o.Answer = s.do(getRequest("/a")).Answer
		}, judge: "up to that revision was sent only at", porcupine: found},
		"a wrong read of the past": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/a"))
			q := getRequest("/a")
			q.Then[0].Rev = 2
			o := s.do(q)
			o.Parts = s.do(getRequest("/a")).Parts
		}, judge: "the answer of step 0 is", porcupine: found},
		"a wrong count": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(Request{Then: []Step{{Verb: Get, Key: "/", End: "0", Limit: 5}}}).Parts[0].Count = 2
		}, judge: "the answer of step 0 is", porcupine: found},
		"a serializable read of the past": {play: func(s *scene) {
			s.do(putRequest("/a"))
			old := s.do(getRequest("/a"))
			s.do(putRequest("/a"))
			o := s.do(getRequest("/a"))
			o.Serializable = true
			o.Answer = old.Answer
		}},
		"a serializable read of what never was": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/a"))
			o := s.do(getRequest("/a"))
			o.Serializable = true
			o.Rev = 2
		}, judge: "the answer of step 0 is"},
		"a reused revision": {play: func(s *scene) {
			s.do(putRequest("/a"))
			o := s.do(putRequest("/b"))
			s.lose(3)
			o.Rev = 2
		}, judge: "revision 2 was given twice", porcupine: found},
		"a revision for two requests": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b")).Rev = 2
			s.Final.eventsByRev[2] = append(s.Final.eventsByRev[2], s.Final.eventsByRev[3]...)
			s.lose(3)
		}, judge: "revision 2 was given twice", porcupine: found, watch: ": 1, want 2"},
		"a split revision": {play: func(s *scene) {
			o := s.do(Request{Txn: true, Then: []Step{{Verb: Put, Key: "/a"}, {Verb: Put, Key: "/b"}}})
			s.Final = newFinalHistory()
			s.watch = newScene().watch
			s.model = newModel()
			s.applyAndDeliver(2, []event{{Item: item{Key: "/a", Value: valueOf(o.ID, ""), Create: 2, Mod: 2, Version: 1}}}, s.now)
			s.applyAndDeliver(3, []event{{Item: item{Key: "/b", Value: valueOf(o.ID, ""), Create: 3, Mod: 3, Version: 1}}}, s.now)
		}, judge: "is 1, want 2", porcupine: found},
		"a gap without a fault": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.applyAndDeliver(4, []event{{Item: item{Key: "/b", Value: valueOf(2, ""), Create: 4, Mod: 4, Version: 1}}}, s.now+tick)
			s.Ops = append(s.Ops, timeOut(&Op{
				Request: Request{Then: []Step{{Verb: Put, Key: "/b", Value: valueOf(2, "")}}}, ID: 2, SentAt: s.now,
			}))
		}, judge: "no revision between 2 and 4"},
		"a gap with a fault": {play: func(s *scene) {
			s.MayLeaveGaps = true
			s.do(putRequest("/a"))
			s.applyAndDeliver(4, []event{{Item: item{Key: "/b", Value: valueOf(2, ""), Create: 4, Mod: 4, Version: 1}}}, s.now+tick)
			s.Ops = append(s.Ops, timeOut(&Op{
				Request: Request{Then: []Step{{Verb: Put, Key: "/b", Value: valueOf(2, "")}}}, ID: 2, SentAt: s.now,
			}))
		}},
		"a write that nobody asked for": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.applyAndDeliver(3, []event{{Item: item{Key: "/b", Value: "ghost", Create: 3, Mod: 3, Version: 1}}}, s.now)
		}, judge: "no request caused", porcupine: found},
		"a removal that nobody asked for": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.applyAndDeliver(3, []event{removal("/a", 3)}, s.now)
		}, judge: "no request caused", porcupine: found},
		"a write that was refused": {play: func(s *scene) {
			o := s.do(putRequest("/a"))
			o.Outcome = Refused
			o.Failure = "connection refused"
		}, judge: "refused: connection refused", porcupine: found},
		"a stored write that clients may repeat": {play: func(s *scene) {
			o := s.do(putRequest("/a"))
			o.Outcome = OutcomeOf(rpctypes.ErrLeaderChanged)
			o.Failure = rpctypes.ErrLeaderChanged.Error()
		}, judge: "refused: etcdserver: leader changed", porcupine: found},
		"a write of another value": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.Final.eventsByRev[2] = internEvents([]event{{Item: item{Key: "/a", Value: valueOf(1, "x"), Create: 2, Mod: 2, Version: 1}}})
			s.watch.deliveries[s.deliveryIndex(2)].events = s.Final.eventsByRev[2]
		}, judge: "revision 2, of #1", porcupine: found},
		"a wrong version": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.Final.eventsByRev[2] = internEvents([]event{{Item: item{Key: "/a", Value: valueOf(1, ""), Create: 2, Mod: 2, Version: 2}}})
			s.watch.deliveries[s.deliveryIndex(2)].events = s.Final.eventsByRev[2]
		}, judge: "revision 2, of #1", porcupine: found},
		"a wrong previous state in an answer": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/a")).Parts[0].Items = nil
		}, judge: "the answer of step 0 is", porcupine: found},
		"a swap on the wrong revision": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(casRequest("/a", 2)).Guards[0].Mod = 1
		}, judge: "is 1, want 0", porcupine: found},
		"a swap that lost, and should not": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(casRequest("/a", 1)).Guards[0].Mod = 2
		}, judge: "the guards held: false, want true", porcupine: found},
		"two swaps on one revision": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(casRequest("/a", 2))
			s.do(casRequest("/a", 3)).Guards[0].Mod = 2
		}, judge: "revision 4, of #3", porcupine: found},
		"an order against real time": {play: func(s *scene) {
			a := s.do(putRequest("/a"))
			b := s.do(putRequest("/b"))
			a.SentAt, b.SentAt = b.SentAt, a.SentAt
			a.ReturnedAt, b.ReturnedAt = b.ReturnedAt, a.ReturnedAt
		}, judge: "before it was sent, revision 3 was seen by", porcupine: found},
		"a lease that outlives its end": {play: func(s *scene) {
			l := s.do(Request{Grant: time.Hour}).Lease
			s.do(Request{Then: []Step{{Verb: Put, Key: "/a", Lease: l}}})
			s.do(Request{Then: []Step{{Verb: Put, Key: "/b", Lease: l}}})
			o := s.do(Request{Revoke: l})
			s.lose(4)
			o.Rev = 3
		}, judge: "is still attached"},
		"a lease that ends in part": {play: func(s *scene) {
			l := s.do(Request{Grant: time.Hour}).Lease
			s.do(Request{Txn: true, Then: []Step{{Verb: Put, Key: "/a", Lease: l}, {Verb: Put, Key: "/b", Lease: l}}})
			s.do(Request{Revoke: l})
			s.Final.eventsByRev[3] = s.Final.eventsByRev[3][:1]
			s.watch.deliveries[s.deliveryIndex(3)].events = s.Final.eventsByRev[3]
		}, judge: "no request caused", porcupine: found},
		"a key with a lease that is gone": {play: func(s *scene) {
			l := s.do(Request{Grant: time.Hour}).Lease
			s.do(Request{Then: []Step{{Verb: Put, Key: "/a", Lease: l}}})
			s.do(Request{Revoke: l})
			s.do(Request{Then: []Step{{Verb: Put, Key: "/b", Lease: l}}})
		}, judge: "whose lease was revoked at 3"},
		"a lease that is not found, and is there": {play: func(s *scene) {
			l := s.do(Request{Grant: time.Hour}).Lease
			o := s.do(Request{Then: []Step{{Verb: Put, Key: "/b", Lease: l}}})
			s.lose(2)
			o.Outcome = Refused
			o.Failure = LeaseNotFound
		}, judge: "no client had revoked"},

		"an event twice": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.watch.deliveries = append(s.watch.deliveries, s.watch.deliveries[s.deliveryIndex(2)])
		}, watch: "after everything up to 2"},
		"an event twice in a response": {play: func(s *scene) {
			s.do(putRequest("/a"))
			d := &s.watch.deliveries[s.deliveryIndex(2)]
			d.events = append(d.events, d.events[0])
			d.prev = append(d.prev, d.prev[0])
		}, watch: ": 2, want 1"},
		"an event twice, over a broken stream": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.watch.Open(s.now)
			s.watch.deliveries = append(s.watch.deliveries, s.watch.deliveries[s.deliveryIndex(2)])
		}, watch: "after everything up to 2"},
		"a missing event": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			s.do(putRequest("/c"))
			s.watch.deliveries = slices.Delete(s.watch.deliveries, s.deliveryIndex(3), s.deliveryIndex(3)+1)
		}, watch: ": 1, want 2"},
		"a missing event at the end": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			s.watch.deliveries = slices.Delete(s.watch.deliveries, s.deliveryIndex(3), s.deliveryIndex(3)+1)
		}, watch: "missed 1 events"},
		"an event of a revision that was lost": {play: func(s *scene) {
			s.do(putRequest("/a"))
			o := timeOut(s.do(putRequest("/b")))
			d := s.watch.deliveries[s.deliveryIndex(3)]
			s.lose(3)
			s.model = newModel()
			s.watch.deliveries = append(s.watch.deliveries, d)
			s.now = o.ReturnedAt
		}, watch: "the history ends at 2"},
		"events out of order": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			a := s.deliveryIndex(2)
			b := s.deliveryIndex(3)
			w := s.watch.deliveries
			w[a], w[b] = w[b], w[a]
		}, watch: ": 1, want 2"},
		"events out of order in a response": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			a := s.deliveryIndex(2)
			b := s.deliveryIndex(3)
			w := s.watch.deliveries
			w[b].events = []eventHandle{w[b].events[0], w[a].events[0]}
			w[b].prev = nil
			s.watch.deliveries = slices.Delete(w, a, a+1)
		}, watch: "out of order"},
		"a revision in two responses": {play: func(s *scene) {
			s.do(Request{Txn: true, Then: []Step{{Verb: Put, Key: "/a"}, {Verb: Put, Key: "/b"}}})
			s.split(false)
		}, watch: ": 1, want 2"},
		"a revision in two fragments": {play: func(s *scene) {
			s.watch.Fragment = true
			s.do(Request{Txn: true, Then: []Step{{Verb: Put, Key: "/a"}, {Verb: Put, Key: "/b"}}})
			s.split(true)
		}},
		"a revision in two fragments that nobody asked for": {play: func(s *scene) {
			s.do(Request{Txn: true, Then: []Step{{Verb: Put, Key: "/a"}, {Verb: Put, Key: "/b"}}})
			s.split(true)
		}, watch: "did not request them"},
		"progress ahead of events": {play: func(s *scene) {
			s.do(putRequest("/a"))
			i := s.deliveryIndex(2)
			s.watch.deliveries = slices.Insert(s.watch.deliveries, i, delivery{at: s.now, kind: progress, rev: 2})
		}, watch: "ahead of 1 events"},
		"progress that goes back": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/a"))
			s.watch.record(delivery{at: s.now, kind: progress, rev: 2})
		}, watch: "progress to 2 at 8ms, after 3"},
		"an event that differs": {play: func(s *scene) {
			s.do(putRequest("/a"))
			d := &s.watch.deliveries[s.deliveryIndex(2)]
			e := d.events[0].Value()
			e.Value = "other"
			d.events = internEvents([]event{e})
		}, watch: "[0] is put /a=other@2/2/1, want put /a=1@2/2/1"},
		"a wrong previous state of an event": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/a"))
			s.watch.deliveries[s.deliveryIndex(3)].prev = nil
		}, watch: "previous state nothing, want /a=1@2/2/1"},
		"an event from before the start": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			s.watch.deliveries[0].rev = 3
		}, watch: "after everything up to 2"},
		"an event before it was sent": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.watch.deliveries[s.deliveryIndex(2)].at = -1
		}, judge: "up to that revision was sent only at"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			c.play(s)
			judge, porcupine, watch := s.verdicts()
			for _, v := range []struct{ who, want, got string }{
				{"judge", c.judge, judge}, {"porcupine", c.porcupine, porcupine}, {"watch", c.watch, watch},
			} {
				if v.want == "" {
					require.Empty(t, v.got, v.who)
				} else {
					require.Contains(t, v.got, v.want, v.who)
				}
			}
		})
	}
}

// split delivers revision 2 in two responses.
func (s *scene) split(fragment bool) {
	i := s.deliveryIndex(2)
	d := s.watch.deliveries[i]
	first := d
	second := d
	first.events = d.events[:1]
	first.prev = nil
	first.fragment = fragment
	second.events = d.events[1:]
	second.prev = nil
	s.watch.deliveries = slices.Replace(s.watch.deliveries, i, i+1, first, second)
}

// concurrentHistory builds a correct history of n random requests that overlap in time.
func concurrentHistory(random *rand.Rand, n int) *scene {
	s := newScene()
	keys := []string{"/a", "/b", "/c", "/d"}
	key := func() string { return keys[random.IntN(len(keys))] }
	mods := map[string]int64{}
	for range n {
		var q Request
		switch k := key(); random.IntN(8) {
		case 0, 1:
			q = putRequest(k)
		case 2:
			q = deleteRequest(k, "")
		case 3:
			q = deleteRequest("/b", "/d")
		case 4:
			q = casRequest(k, mods[k])
		case 5:
			q = Request{Txn: true, Then: []Step{{Verb: Put, Key: k}, {Verb: Get, Key: "/", End: "0"}, {Verb: Delete, Key: "/e"}}}
		case 6:
			q = getRequest(k)
		default:
			q = Request{Then: []Step{{Verb: Get, Key: "/", End: "0", Limit: random.Int64N(4)}}}
		}
		o := s.do(q)
		if o.ProvesChange() && len(o.Then) > 0 && o.Then[0].Verb == Put {
			mods[o.Then[0].Key] = o.Rev
		}
		// Widen the request's interval, so that it overlaps with others.
		o.SentAt -= time.Duration(random.Int64N(int64(12 * tick)))
		o.ReturnedAt += time.Duration(random.Int64N(int64(12 * tick)))
		if random.IntN(8) == 0 {
			timeOut(o)
		}
	}
	return s
}

// TestCheckersAcceptConcurrentHistory checks that all checkers accept a correct history of overlapping requests.
// Porcupine must also accept the history when the search is split into small windows.
func TestCheckersAcceptConcurrentHistory(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		s := concurrentHistory(random, 120)
		judge, porcupine, watch := s.verdicts()
		require.Empty(t, judge+porcupine+watch, "seed %d", seed)
		var v verdict
		j := checkHistory(&v, &s.History)
		require.Greater(t, linearize(&v, j, 10), 3)
		_, lines := v.Violations()
		require.Empty(t, lines, "seed %d", seed)
	}
}

// TestCheckersRejectFaultyConcurrentHistory plants a fault in a history of many overlapping requests. Each function
// below plants one fault, and returns true for the checkers that must detect it.
func TestCheckersRejectFaultyConcurrentHistory(t *testing.T) {
	faults := map[string]func(s *scene, random *rand.Rand) (judge, porcupine, watch bool){
		"lost write": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			o := pick(random, s.Ops, func(o *Op) bool { return o.ProvesChange() })
			s.Final.revs = slices.DeleteFunc(s.Final.revs, func(r int64) bool { return r == o.Rev })
			return true, false, true
		},
		"stale read": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			o := pick(random, s.Ops, func(o *Op) bool {
				return o.Outcome == Answered && len(o.Then) == 1 && o.Then[0].Verb == Get && o.Rev > 20
			})
			// Find the latest change that was acknowledged before the read was sent. Make the read return the state
			// from just before that change.
			var known int64
			for _, other := range s.Ops {
				if other.ProvesChange() && other.ReturnedAt < o.SentAt {
					known = max(known, other.Rev)
				}
			}
			o.Rev = known - 1
			o.Parts = execute(modelView{s.model, o.Rev}, &o.Request, 0).parts
			return true, true, false
		},
		"wrong read": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			o := pick(random, s.Ops, func(o *Op) bool {
				return o.Outcome == Answered && len(o.Then) == 1 && o.Then[0].Verb == Get && len(o.Parts[0].Items) > 0
			})
			i := o.Parts[0].Items[0].Value()
			i.Value += "?"
			o.Parts[0].Items[0] = unique.Make(i)
			return true, true, false
		},
		"reused revision": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			a := pick(random, s.Ops, func(o *Op) bool { return o.ProvesChange() })
			b := pick(random, s.Ops, func(o *Op) bool { return o.ProvesChange() && o.Rev != a.Rev })
			b.Rev = a.Rev
			return true, true, false
		},
		"duplicated event": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			i := s.someDelivery(random)
			w := &s.watch.deliveries
			*w = slices.Insert(*w, i+random.IntN(len(*w)-i), (*w)[i])
			return false, false, true
		},
		"missing event": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			i := s.someDelivery(random)
			s.watch.deliveries = slices.Delete(s.watch.deliveries, i, i+1)
			return false, false, true
		},
		"progress ahead": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			i := s.someDelivery(random)
			d := s.watch.deliveries[i]
			s.watch.deliveries = slices.Insert(s.watch.deliveries, i, delivery{at: d.at, kind: progress, rev: d.rev})
			return false, false, true
		},
	}
	for name, plant := range faults {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(50) {
				random := rand.New(rand.NewPCG(seed, 1))
				s := concurrentHistory(random, 120)
				judge, porcupine, watch := plant(s, random)
				gotJudge, gotPorcupine, gotWatch := s.verdicts()
				for _, v := range []struct {
					who  string
					want bool
					got  string
				}{{"judge", judge, gotJudge}, {"porcupine", porcupine, gotPorcupine}, {"watch", watch, gotWatch}} {
					if v.want {
						require.NotEmpty(t, v.got, "%s, seed %d", v.who, seed)
					}
				}
			}
		})
	}
}

func pick(random *rand.Rand, ops []*Op, want func(*Op) bool) *Op {
	for {
		if o := ops[random.IntN(len(ops))]; want(o) {
			return o
		}
	}
}

func (s *scene) someDelivery(random *rand.Rand) int {
	for {
		if i := random.IntN(len(s.watch.deliveries)); s.watch.deliveries[i].kind == events {
			return i
		}
	}
}

// TestPorcupineWindowFinishesInTime checks that porcupine finishes a search over windowOps requests within its timeout.
func TestPorcupineWindowFinishesInTime(t *testing.T) {
	s := concurrentHistory(rand.New(rand.NewPCG(1, 2)), 2*windowOps)
	var v verdict
	j := checkHistory(&v, &s.History)
	require.Greater(t, linearize(&v, j, windowOps), 1)
	n, lines := v.Violations()
	require.Zero(t, n, fmt.Sprint(lines))
}
