package faults

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	"unique"

	"github.com/stretchr/testify/require"
)

// scene is a synthetic session: a correct store, its clients, and a watcher of all keys. Tests plant faults in it.
type scene struct {
	history
	model *model
	watch *watchLog
	now   time.Duration
	lease int64
}

func newScene() *scene {
	s := &scene{history: history{finalHistory: newFinalHistory()}, model: newModel(), watch: newWatchLog("a watch", everything, everything, firstRevision)}
	s.watch.prev, s.watch.sessionLong = true, true
	s.watch.open(0)
	s.watch.record(delivery{kind: created, rev: firstRevision - 1})
	return s
}

// tick is the duration of a request.
const tick = 2 * time.Millisecond

// do sends, executes and answers a request.
func (s *scene) do(q request) *op {
	o := &op{
		request: q, id: int64(len(s.ops) + 1), client: "a client",
		sentAt: s.now, returnedAt: s.now + tick, outcome: answered,
	}
	s.now += 2 * tick
	for _, steps := range [][]step{o.then, o.otherwise} {
		for i := range steps {
			if steps[i].verb == put {
				steps[i].value = valueOf(o.id, "")
			}
		}
	}
	s.ops = append(s.ops, o)
	s.execute(o)
	return o
}

// execute runs a request on the scene's model of the store.
func (s *scene) execute(o *op) {
	if o.grant {
		s.lease++
		o.answer = answer{rev: s.model.Revision, succeeded: true, lease: s.lease}
		return
	}
	rev := s.model.Revision + 1
	at := modelView{s.model, s.model.Revision}
	if len(o.then) == 1 && o.then[0].rev != 0 {
		at.rev = o.then[0].rev
	}
	x := execute(at, &o.request, rev)
	if len(x.events) > 0 {
		s.applyAndDeliver(rev, x.events, o.returnedAt)
	}
	o.answer = answer{rev: s.model.Revision, succeeded: x.succeeded, parts: x.parts}
}

// applyAndDeliver applies a revision, and delivers it to the watcher.
func (s *scene) applyAndDeliver(rev int64, all []event, at time.Duration) {
	d := delivery{at: at, kind: events, rev: rev, prev: make([]itemHandle, len(all))}
	for i, e := range all {
		d.prev[i], _ = s.model.At(e.Key, s.model.Revision)
	}
	d.events = internEvents(all)
	s.finalHistory.add(rev, d.events)
	s.model.Apply(rev, all)
	s.watch.record(d)
}

// verdicts returns the violations found by checkHistory, linearize and checkWatch, in that order.
func (s *scene) verdicts() (string, string, string) {
	var v [3]verdict
	s.sightings = s.watch.sightings()
	j := checkHistory(&v[0], &s.history)
	linearize(&v[1], &s.history, j.model, windowOps)
	checkWatch(&v[2], s.watch, s.finalHistory, j.model, s.finalHistory.last())
	var said [3]string
	for i := range v {
		_, lines := v[i].Violations()
		said[i] = strings.Join(lines, "\n")
	}
	return said[0], said[1], said[2]
}

func putRequest(key string) request { return request{then: []step{{verb: put, key: key, prev: true}}} }
func getRequest(key string) request { return request{then: []step{{verb: get, key: key}}} }
func deleteRequest(key, end string) request {
	return request{then: []step{{verb: remove, key: key, end: end, prev: true}}}
}

func casRequest(key string, mod int64) request {
	return request{
		txn: true, guards: []guard{{key, mod}},
		then: []step{{verb: put, key: key}}, otherwise: []step{{verb: get, key: key}},
	}
}

// lose removes a revision from the final history and from the watcher's log.
func (s *scene) lose(rev int64) {
	s.finalHistory.revs = slices.DeleteFunc(s.finalHistory.revs, func(r int64) bool { return r == rev })
	delete(s.finalHistory.eventsByRev, rev)
	s.watch.deliveries = slices.DeleteFunc(s.watch.deliveries, func(d delivery) bool { return d.kind == events && d.rev == rev })
}

// deliveryIndex finds the delivery that holds the events of revision rev, and returns its index in s.watch.deliveries.
func (s *scene) deliveryIndex(rev int64) int {
	return slices.IndexFunc(s.watch.deliveries, func(d delivery) bool { return d.kind == events && d.rev == rev })
}

// timeOut changes o into a request that timed out, so that its outcome is unknown.
func timeOut(o *op) *op {
	o.outcome, o.failure, o.answer = unknown, "deadline exceeded", answer{}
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
			s.do(request{then: []step{{verb: get, key: "/", end: "0", rev: 3}}})
			s.do(deleteRequest("/a", ""))
			s.do(deleteRequest("/a", ""))
			s.do(request{then: []step{{verb: get, key: "/", end: "0", limit: 1}}})
			l := s.do(request{grant: true})
			s.do(request{txn: true, then: []step{{verb: put, key: "/a", lease: l.lease}, {verb: put, key: "/c", lease: l.lease}, {verb: get, key: "/", end: "0"}}})
			s.do(request{revoke: l.lease})
			s.do(request{revoke: l.lease})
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
			s.ops[1] = s.do(getRequest("/a"))
			s.ops[2] = o
			o.sentAt, o.returnedAt = 2*tick, 2*tick+1
		}},
		"of unknown outcome, twice": {play: func(s *scene) {
			timeOut(s.do(putRequest("/a")))
			s.applyAndDeliver(3, []event{{Item: item{Key: "/a", Value: valueOf(1, ""), Create: 2, Mod: 3, Version: 2}}}, s.now)
		}, judge: "and so has revision 2", porcupine: found},
		"of unknown outcome, before it was sent": {play: func(s *scene) {
			s.do(putRequest("/a"))
			o := timeOut(s.do(deleteRequest("/a", "")))
			s.do(putRequest("/b"))
			o.sentAt = s.now
		}, judge: "before that request was sent", porcupine: found},
		"of unknown outcome, half": {play: func(s *scene) {
			timeOut(s.do(request{txn: true, then: []step{{verb: put, key: "/a"}, {verb: put, key: "/b"}}}))
			s.finalHistory.eventsByRev[2] = s.finalHistory.eventsByRev[2][:1]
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
			o := *s.ops[1]
			o.id, o.outcome, o.answer = 3, answered, answer{rev: 3, succeeded: true, parts: []stepResult{{}}}
			o.then = []step{{verb: put, key: "/b", value: valueOf(3, ""), prev: true}}
			s.ops = append(s.ops, &o)
		}, judge: "revision 3, of #3", porcupine: found},
		"a stale read": {play: func(s *scene) {
			s.do(putRequest("/a"))
			old := s.do(getRequest("/a"))
			s.do(putRequest("/a"))
			o := s.do(getRequest("/a"))
			o.answer = old.answer
		}, judge: "before it was sent, revision 3 was seen by", porcupine: found},
		"a stale read with a new header": {play: func(s *scene) {
			s.do(putRequest("/a"))
			old := s.do(getRequest("/a"))
			s.do(putRequest("/a"))
			s.do(getRequest("/a")).parts = old.parts
		}, judge: "the answer of step 0 is", porcupine: found},
		"a stale list of one group": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			s.do(putRequest("/a"))
			o := s.do(request{then: []step{{verb: get, key: "/", end: "0"}}})
			old, _ := s.model.At("/a", 2)
			o.parts[0].items[0] = old
		}, judge: "the answer of step 0 is", porcupine: found},
		"a stale read behind a watch": {play: func(s *scene) {
			s.do(putRequest("/a"))
			old := s.do(getRequest("/a"))
			timeOut(s.do(putRequest("/a")))
			s.do(getRequest("/a")).answer = old.answer
		}, judge: "before it was sent, revision 3 was seen by a watch"},
		"a read of the future": {play: func(s *scene) {
			s.do(putRequest("/a"))
			o := s.do(getRequest("/a"))
			s.do(putRequest("/a"))
			o.answer = s.do(getRequest("/a")).answer
		}, judge: "up to that revision was sent only at", porcupine: found},
		"a wrong read of the past": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/a"))
			q := getRequest("/a")
			q.then[0].rev = 2
			o := s.do(q)
			o.parts = s.do(getRequest("/a")).parts
		}, judge: "the answer of step 0 is", porcupine: found},
		"a wrong count": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(request{then: []step{{verb: get, key: "/", end: "0", limit: 5}}}).parts[0].count = 2
		}, judge: "the answer of step 0 is", porcupine: found},
		"a serializable read of the past": {play: func(s *scene) {
			s.do(putRequest("/a"))
			old := s.do(getRequest("/a"))
			s.do(putRequest("/a"))
			o := s.do(getRequest("/a"))
			o.serializable, o.answer = true, old.answer
		}},
		"a serializable read of what never was": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/a"))
			o := s.do(getRequest("/a"))
			o.serializable, o.rev = true, 2
		}, judge: "the answer of step 0 is"},
		"a reused revision": {play: func(s *scene) {
			s.do(putRequest("/a"))
			o := s.do(putRequest("/b"))
			s.lose(3)
			o.rev = 2
		}, judge: "revision 2 was given twice", porcupine: found},
		"a revision for two requests": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b")).rev = 2
			s.finalHistory.eventsByRev[2] = append(s.finalHistory.eventsByRev[2], s.finalHistory.eventsByRev[3]...)
			s.lose(3)
		}, judge: "revision 2 was given twice", porcupine: found, watch: ": 1, want 2"},
		"a split revision": {play: func(s *scene) {
			o := s.do(request{txn: true, then: []step{{verb: put, key: "/a"}, {verb: put, key: "/b"}}})
			s.finalHistory, s.watch = newFinalHistory(), newScene().watch
			s.model = newModel()
			s.applyAndDeliver(2, []event{{Item: item{Key: "/a", Value: valueOf(o.id, ""), Create: 2, Mod: 2, Version: 1}}}, s.now)
			s.applyAndDeliver(3, []event{{Item: item{Key: "/b", Value: valueOf(o.id, ""), Create: 3, Mod: 3, Version: 1}}}, s.now)
		}, judge: "is 1, want 2", porcupine: found},
		"a gap without a fault": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.applyAndDeliver(4, []event{{Item: item{Key: "/b", Value: valueOf(2, ""), Create: 4, Mod: 4, Version: 1}}}, s.now+tick)
			s.ops = append(s.ops, timeOut(&op{
				request: request{then: []step{{verb: put, key: "/b", value: valueOf(2, "")}}}, id: 2, sentAt: s.now,
			}))
		}, judge: "no revision between 2 and 4"},
		"a gap with a fault": {play: func(s *scene) {
			s.mayLeaveGaps = true
			s.do(putRequest("/a"))
			s.applyAndDeliver(4, []event{{Item: item{Key: "/b", Value: valueOf(2, ""), Create: 4, Mod: 4, Version: 1}}}, s.now+tick)
			s.ops = append(s.ops, timeOut(&op{
				request: request{then: []step{{verb: put, key: "/b", value: valueOf(2, "")}}}, id: 2, sentAt: s.now,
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
			o.outcome, o.failure = refused, "connection refused"
		}, judge: "refused: connection refused", porcupine: found},
		"a write of another value": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.finalHistory.eventsByRev[2] = internEvents([]event{{Item: item{Key: "/a", Value: valueOf(1, "x"), Create: 2, Mod: 2, Version: 1}}})
			s.watch.deliveries[s.deliveryIndex(2)].events = s.finalHistory.eventsByRev[2]
		}, judge: "revision 2, of #1", porcupine: found},
		"a wrong version": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.finalHistory.eventsByRev[2] = internEvents([]event{{Item: item{Key: "/a", Value: valueOf(1, ""), Create: 2, Mod: 2, Version: 2}}})
			s.watch.deliveries[s.deliveryIndex(2)].events = s.finalHistory.eventsByRev[2]
		}, judge: "revision 2, of #1", porcupine: found},
		"a wrong previous state in an answer": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/a")).parts[0].items = nil
		}, judge: "the answer of step 0 is", porcupine: found},
		"a swap on the wrong revision": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(casRequest("/a", 2)).guards[0].mod = 1
		}, judge: "is 1, want 0", porcupine: found},
		"a swap that lost, and should not": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(casRequest("/a", 1)).guards[0].mod = 2
		}, judge: "the guards held: false, want true", porcupine: found},
		"two swaps on one revision": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(casRequest("/a", 2))
			s.do(casRequest("/a", 3)).guards[0].mod = 2
		}, judge: "revision 4, of #3", porcupine: found},
		"an order against real time": {play: func(s *scene) {
			a, b := s.do(putRequest("/a")), s.do(putRequest("/b"))
			a.sentAt, a.returnedAt, b.sentAt, b.returnedAt = b.sentAt, b.returnedAt, a.sentAt, a.returnedAt
		}, judge: "before it was sent, revision 3 was seen by", porcupine: found},
		"a lease that outlives its end": {play: func(s *scene) {
			l := s.do(request{grant: true}).lease
			s.do(request{then: []step{{verb: put, key: "/a", lease: l}}})
			s.do(request{then: []step{{verb: put, key: "/b", lease: l}}})
			o := s.do(request{revoke: l})
			s.lose(4)
			o.rev = 3
		}, judge: "is still attached"},
		"a lease that ends in part": {play: func(s *scene) {
			l := s.do(request{grant: true}).lease
			s.do(request{txn: true, then: []step{{verb: put, key: "/a", lease: l}, {verb: put, key: "/b", lease: l}}})
			s.do(request{revoke: l})
			s.finalHistory.eventsByRev[3] = s.finalHistory.eventsByRev[3][:1]
			s.watch.deliveries[s.deliveryIndex(3)].events = s.finalHistory.eventsByRev[3]
		}, judge: "no request caused", porcupine: found},
		"a key with a lease that is gone": {play: func(s *scene) {
			l := s.do(request{grant: true}).lease
			s.do(request{then: []step{{verb: put, key: "/a", lease: l}}})
			s.do(request{revoke: l})
			s.do(request{then: []step{{verb: put, key: "/b", lease: l}}})
		}, judge: "whose lease was revoked at 3"},
		"a lease that is not found, and is there": {play: func(s *scene) {
			l := s.do(request{grant: true}).lease
			o := s.do(request{then: []step{{verb: put, key: "/b", lease: l}}})
			s.lose(2)
			o.outcome, o.failure = refused, leaseNotFound
		}, judge: "no client had revoked"},

		"an event twice": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.watch.deliveries = append(s.watch.deliveries, s.watch.deliveries[s.deliveryIndex(2)])
		}, watch: "after everything up to 2"},
		"an event twice in a response": {play: func(s *scene) {
			s.do(putRequest("/a"))
			d := &s.watch.deliveries[s.deliveryIndex(2)]
			d.events, d.prev = append(d.events, d.events[0]), append(d.prev, d.prev[0])
		}, watch: ": 2, want 1"},
		"an event twice, over a broken stream": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.watch.open(s.now)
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
			s.now = o.returnedAt
		}, watch: "the history ends at 2"},
		"events out of order": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			a, b := s.deliveryIndex(2), s.deliveryIndex(3)
			w := s.watch.deliveries
			w[a], w[b] = w[b], w[a]
		}, watch: ": 1, want 2"},
		"events out of order in a response": {play: func(s *scene) {
			s.do(putRequest("/a"))
			s.do(putRequest("/b"))
			a, b := s.deliveryIndex(2), s.deliveryIndex(3)
			w := s.watch.deliveries
			w[b].events = []eventHandle{w[b].events[0], w[a].events[0]}
			w[b].prev = nil
			s.watch.deliveries = slices.Delete(w, a, a+1)
		}, watch: "out of order"},
		"a revision in two responses": {play: func(s *scene) {
			s.do(request{txn: true, then: []step{{verb: put, key: "/a"}, {verb: put, key: "/b"}}})
			s.split(false)
		}, watch: ": 1, want 2"},
		"a revision in two fragments": {play: func(s *scene) {
			s.watch.fragment = true
			s.do(request{txn: true, then: []step{{verb: put, key: "/a"}, {verb: put, key: "/b"}}})
			s.split(true)
		}},
		"a revision in two fragments that nobody asked for": {play: func(s *scene) {
			s.do(request{txn: true, then: []step{{verb: put, key: "/a"}, {verb: put, key: "/b"}}})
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
	first, second := d, d
	first.events, first.prev, first.fragment = d.events[:1], nil, fragment
	second.events, second.prev = d.events[1:], nil
	s.watch.deliveries = slices.Replace(s.watch.deliveries, i, i+1, first, second)
}

// concurrentHistory builds a correct history of n random requests that overlap in time.
func concurrentHistory(random *rand.Rand, n int) *scene {
	s := newScene()
	keys := []string{"/a", "/b", "/c", "/d"}
	key := func() string { return keys[random.IntN(len(keys))] }
	mods := map[string]int64{}
	for range n {
		var q request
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
			q = request{txn: true, then: []step{{verb: put, key: k}, {verb: get, key: "/", end: "0"}, {verb: remove, key: "/e"}}}
		case 6:
			q = getRequest(k)
		default:
			q = request{then: []step{{verb: get, key: "/", end: "0", limit: random.Int64N(4)}}}
		}
		o := s.do(q)
		if o.provesChange() && len(o.then) > 0 && o.then[0].verb == put {
			mods[o.then[0].key] = o.rev
		}
		// Widen the request's interval, so that it overlaps with others.
		o.sentAt -= time.Duration(random.Int64N(int64(12 * tick)))
		o.returnedAt += time.Duration(random.Int64N(int64(12 * tick)))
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
		j := checkHistory(&v, &s.history)
		require.Greater(t, linearize(&v, &s.history, j.model, 10), 3)
		_, lines := v.Violations()
		require.Empty(t, lines, "seed %d", seed)
	}
}

// TestCheckersRejectFaultyConcurrentHistory plants a fault in a history of many overlapping requests. Each function
// below plants one fault, and returns true for the checkers that must detect it.
func TestCheckersRejectFaultyConcurrentHistory(t *testing.T) {
	faults := map[string]func(s *scene, random *rand.Rand) (judge, porcupine, watch bool){
		"lost write": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			o := pick(random, s.ops, func(o *op) bool { return o.provesChange() })
			s.finalHistory.revs = slices.DeleteFunc(s.finalHistory.revs, func(r int64) bool { return r == o.rev })
			return true, false, true
		},
		"stale read": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			o := pick(random, s.ops, func(o *op) bool {
				return o.outcome == answered && len(o.then) == 1 && o.then[0].verb == get && o.rev > 20
			})
			// Find the latest change that was acknowledged before the read was sent. Make the read return the state
			// from just before that change.
			var known int64
			for _, other := range s.ops {
				if other.provesChange() && other.returnedAt < o.sentAt {
					known = max(known, other.rev)
				}
			}
			o.rev = known - 1
			o.parts = execute(modelView{s.model, o.rev}, &o.request, 0).parts
			return true, true, false
		},
		"wrong read": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			o := pick(random, s.ops, func(o *op) bool {
				return o.outcome == answered && len(o.then) == 1 && o.then[0].verb == get && len(o.parts[0].items) > 0
			})
			i := o.parts[0].items[0].Value()
			i.Value += "?"
			o.parts[0].items[0] = unique.Make(i)
			return true, true, false
		},
		"reused revision": func(s *scene, random *rand.Rand) (bool, bool, bool) {
			a := pick(random, s.ops, func(o *op) bool { return o.provesChange() })
			b := pick(random, s.ops, func(o *op) bool { return o.provesChange() && o.rev != a.rev })
			b.rev = a.rev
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

func pick(random *rand.Rand, ops []*op, want func(*op) bool) *op {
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
	j := checkHistory(&v, &s.history)
	require.Greater(t, linearize(&v, &s.history, j.model, windowOps), 1)
	n, lines := v.Violations()
	require.Zero(t, n, fmt.Sprint(lines))
}
