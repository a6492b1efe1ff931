package crash_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// scene is a synthetic session, as its clients and watchers would record it.
type scene struct {
	*ledger
	checker *checker
	clk     *clock.Manual
	watcher *watcher
}

func newScene() *scene {
	clk := clock.NewManual(time.Unix(0, 0))
	l := newLedger(&verdict{})
	c := newChecker(l, newHistory(clk))
	w := &watcher{
		name: "watch", key: everything, end: everything, prev: true, ledger: l, history: c.history,
		reached: 1, advanced: make(chan bool, 1),
	}
	l.startServerRun()
	return &scene{l, c, clk, w}
}

// recordSent records that a client has sent an op.
func (s *scene) recordSent(o *op) *op {
	s.begin(o)
	return o
}

// recordResponse records a successful response to o. The response has revision rev and the given previous values.
func (s *scene) recordResponse(o *op, rev int64, prevItems ...[]item) {
	o.outcome, o.rev, o.prevItems = applied, rev, prevItems
	s.done(o)
}

// deliverEvents delivers a revision's events to the watcher.
func (s *scene) deliverEvents(rev int64, events ...*mvccpb.Event) {
	s.watcher.recordResponse(rev, events)
}

// recordWrite records a write with a correct response and event.
func (s *scene) recordWrite(id, key string, rev, create, version int64, before ...item) {
	o := s.recordSent(putOp(id, key))
	s.recordResponse(o, rev, append([]item{}, before...))
	s.deliverEvents(rev, put(id, key, create, rev, version, before...))
}

// recordKill records a kill and a restart. The first write after the restart has revision rev.
func (s *scene) recordKill(rev int64) {
	s.endServerRun()
	s.startServerRun()
	o := s.recordSent(putOp("mark", "/mark"))
	s.recordResponse(o, rev, []item{})
	s.recordMarker(rev)
	s.deliverEvents(rev, put("mark", "/mark", rev, rev, 1))
}

func putOp(id, key string) *op { return &op{id: id, steps: []step{{key: key, value: id}}} }

func put(id, key string, create, mod, version int64, before ...item) *mvccpb.Event {
	e := &mvccpb.Event{Kv: &mvccpb.KeyValue{
		Key: []byte(key), Value: []byte(id), CreateRevision: create, ModRevision: mod, Version: version,
	}}
	for _, b := range before {
		e.PrevKv = &mvccpb.KeyValue{
			Key: []byte(b.Key), Value: []byte(b.Value), CreateRevision: b.Create, ModRevision: b.Mod, Version: b.Version, Lease: b.Lease,
		}
	}
	return e
}

func del(key string, mod int64, before item) *mvccpb.Event {
	e := put("", key, 0, mod, 0, before)
	e.Type = mvccpb.Event_DELETE
	return e
}

func newItem(id, key string, create, mod, version int64) item {
	return item{Key: key, Value: id, Create: create, Mod: mod, Version: version}
}

// runChecks runs the checks up to revision upTo, and returns the violations.
func (s *scene) runChecks(upTo int64) string {
	s.checker.advance(upTo)
	s.watcher.check(s.checker, 1, upTo)
	_, lines := s.Violations()
	return strings.Join(lines, "\n")
}

// The checker finds each planted fault, and reports nothing for correct histories.
func TestChecker(t *testing.T) {
	a1, a2 := newItem("a", "/k", 2, 2, 1), newItem("b", "/k", 2, 3, 2)
	for name, c := range map[string]struct {
		play func(s *scene)
		upTo int64
		want string // the expected violation; "" for none
	}{
		"all is well": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.recordWrite("b", "/k", 3, 2, 2, a1)
			o := s.recordSent(&op{id: "c", steps: []step{{remove: true, key: "/k"}}})
			s.recordResponse(o, 4, []item{a2})
			s.deliverEvents(4, del("/k", 4, a2))
			s.recordRead("get", rangeOf("/k", 3), answer(4, a2), 4, "somebody")
			s.recordRead("get", rangeOf("/k", 0), answer(4), 4, "somebody")
			s.recordKill(5)
		}, 5, ""},
		"unacknowledged, there": {func(s *scene) {
			s.recordSent(putOp("a", "/k"))
			s.deliverEvents(2, put("a", "/k", 2, 2, 1))
			s.recordKill(3)
		}, 3, ""},
		"unacknowledged, not there": {func(s *scene) {
			s.recordSent(putOp("a", "/k"))
			s.recordKill(2)
		}, 2, ""},
		"unacknowledged, after the restart": {func(s *scene) {
			s.recordSent(putOp("a", "/k"))
			s.recordKill(2)
			s.deliverEvents(3, put("a", "/k", 3, 3, 1))
		}, 3, "was sent before a kill"},
		"unacknowledged, twice": {func(s *scene) {
			s.recordSent(putOp("a", "/k"))
			s.deliverEvents(2, put("a", "/k", 2, 2, 1))
			s.deliverEvents(3, put("a", "/k", 2, 3, 2, a1))
			s.recordKill(4)
		}, 4, "was already applied"},
		"unacknowledged, half": {func(s *scene) {
			s.recordSent(&op{id: "a", steps: []step{{key: "/k", value: "a"}, {key: "/l", value: "a"}}})
			s.deliverEvents(2, put("a", "/k", 2, 2, 1))
			s.recordKill(3)
		}, 3, "is 1, want 2"},
		"acknowledged, lost": {func(s *scene) {
			s.recordResponse(s.recordSent(putOp("a", "/k")), 2, []item{})
			s.recordKill(3)
		}, 3, "not in the history"},
		"acknowledged, its revision given to another": {func(s *scene) {
			s.recordResponse(s.recordSent(putOp("a", "/k")), 2, []item{})
			s.recordKill(2)
		}, 2, "revision 2 was reported by"},
		"acknowledged, at another revision": {func(s *scene) {
			s.recordResponse(s.recordSent(putOp("a", "/k")), 3, []item{})
			s.deliverEvents(2, put("a", "/k", 2, 2, 1))
			s.recordKill(4)
		}, 4, "acknowledged at 3"},
		"acknowledged, with another value": {func(s *scene) {
			s.recordResponse(s.recordSent(putOp("a", "/k")), 2, []item{})
			s.deliverEvents(2, put("x", "/k", 2, 2, 1))
			s.recordKill(3)
		}, 3, "want put /k=a"},
		"acknowledged, with a wrong version": {func(s *scene) {
			s.recordResponse(s.recordSent(putOp("a", "/k")), 2, []item{})
			s.deliverEvents(2, put("a", "/k", 2, 2, 7))
			s.recordKill(3)
		}, 3, "want put /k=a@2/2/1"},
		"acknowledged, with a wrong previous state": {func(s *scene) {
			s.recordResponse(s.recordSent(putOp("a", "/k")), 2, []item{a1})
			s.deliverEvents(2, put("a", "/k", 2, 2, 1))
			s.recordKill(3)
		}, 3, "wrong previous state for step"},
		"two told the same revision": {func(s *scene) {
			a, b := s.recordSent(putOp("a", "/k")), s.recordSent(putOp("b", "/k"))
			s.recordResponse(a, 2, []item{})
			s.recordResponse(b, 2, []item{})
			s.deliverEvents(2, put("a", "/k", 2, 2, 1))
		}, 2, "the same revision"},
		"an older revision than one told before": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.recordWrite("b", "/k", 3, 2, 2, a1)
			s.recordRead("get", rangeOf("/k", 0), answer(2, a1), 3, "somebody")
		}, 3, "revision 3 was reported by"},
		"a wrong read": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.recordWrite("b", "/k", 3, 2, 2, a1)
			s.recordRead("get", rangeOf("/k", 0), answer(3, a1), 3, "somebody")
		}, 3, "want /k=b@2/3/2"},
		"refused, and there": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			o := s.recordSent(&op{id: "b", guard: &guard{"/k", 9}, steps: []step{{key: "/k", value: "b"}}})
			o.outcome, o.rev, o.found = refused, 2, []item{a1}
			s.done(o)
			s.deliverEvents(3, put("b", "/k", 2, 3, 2, a1))
		}, 3, "refused at 2"},
		"refused, though it should not": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			o := s.recordSent(&op{id: "b", guard: &guard{"/k", 2}, steps: []step{{key: "/k", value: "b"}}})
			o.outcome, o.rev, o.found = refused, 2, []item{a1}
			s.done(o)
		}, 2, "its guard holds"},
		"applied, though its guard did not hold": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			o := s.recordSent(&op{id: "b", guard: &guard{"/k", 9}, steps: []step{{key: "/k", value: "b"}}})
			s.recordResponse(o, 3, []item{a1})
			s.deliverEvents(3, put("b", "/k", 2, 3, 2, a1))
		}, 3, "its guard did not hold"},
		"a removal that nobody asked for": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.deliverEvents(3, del("/k", 3, a1))
		}, 3, "no request caused"},
		"a gap at a kill": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.recordKill(5)
		}, 5, ""},
		"a gap elsewhere": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.recordWrite("b", "/k", 4, 2, 2, a1)
			s.recordKill(5)
		}, 5, "revision 3 is missing"},
		"a history that changes": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			if err := s.checker.history.add(2, []event{{Item: newItem("b", "/k", 2, 2, 1)}}); err != nil {
				s.Violation("%v", err)
			}
		}, 2, "but earlier had"},
		"an event twice": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.deliverEvents(2, put("a", "/k", 2, 2, 1))
		}, 2, "after everything up to 2"},
		"an event after its progress": {func(s *scene) {
			o := s.recordSent(putOp("a", "/k"))
			s.deliverEvents(2)
			s.recordResponse(o, 2, []item{})
			s.deliverEvents(2, put("a", "/k", 2, 2, 1))
		}, 2, "after everything up to 2"},
		"progress that goes back": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.deliverEvents(1)
		}, 2, "progress to 1 after 2"},
		"an event of another watcher only": {func(s *scene) {
			s.recordResponse(s.recordSent(putOp("a", "/k")), 2, []item{})
			_ = s.checker.history.add(2, []event{{Item: a1}})
		}, 2, "watch: revision 2 is 0, want 1"},
		"a wrong previous state in an event": {func(s *scene) {
			s.recordWrite("a", "/k", 2, 2, 1)
			s.recordResponse(s.recordSent(putOp("b", "/k")), 3, []item{a1})
			s.deliverEvents(3, put("b", "/k", 2, 3, 2, a2))
		}, 3, "has the previous state"},
		"a lease that ends in time":  {func(s *scene) { s.expire(2 * time.Second) }, 3, ""},
		"a lease that ends too soon": {func(s *scene) { s.expire(1999 * time.Millisecond) }, 3, "the expiry of lease 7"},
		"a revocation": {func(s *scene) {
			s.putWithShortLease()
			o := s.recordSent(&op{id: "b", revoke: 7})
			s.recordResponse(o, 3)
			s.deliverEvents(3, del("/k", 3, withLease(a1, 7)))
		}, 3, ""},
		"a revocation without effect": {func(s *scene) {
			s.putWithShortLease()
			s.recordResponse(s.recordSent(&op{id: "b", revoke: 7}), 2)
		}, 2, "b{revoke 7}"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			c.play(s)
			got := s.runChecks(c.upTo)
			if c.want == "" {
				require.Empty(t, got)
			} else {
				require.Contains(t, got, c.want)
			}
		})
	}
}

// putWithShortLease puts a key with a lease of two seconds.
func (s *scene) putWithShortLease() {
	s.recordGrantRequest(&lease{id: 7, ttl: shortTTL, requestedAt: s.clk.Now(), granted: true})
	o := s.recordSent(putOp("a", "/k"))
	o.steps[0].lease = 7
	s.recordResponse(o, 2, []item{})
	e := put("a", "/k", 2, 2, 1)
	e.Kv.Lease = 7
	s.deliverEvents(2, e)
}

// expire puts a key with a lease of two seconds, and expires the lease after the given time.
func (s *scene) expire(after time.Duration) {
	s.putWithShortLease()
	s.clk.Advance(after)
	s.deliverEvents(3, del("/k", 3, withLease(newItem("a", "/k", 2, 2, 1), 7)))
}

func withLease(i item, lease int64) item {
	i.Lease = lease
	return i
}

func rangeOf(key string, rev int64) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(key), Revision: rev}
}

func answer(rev int64, items ...item) *pb.RangeResponse {
	r := &pb.RangeResponse{Header: &pb.ResponseHeader{Revision: rev}, Count: int64(len(items))}
	for _, i := range items {
		r.Kvs = append(r.Kvs, &mvccpb.KeyValue{
			Key: []byte(i.Key), Value: []byte(i.Value), CreateRevision: i.Create, ModRevision: i.Mod, Version: i.Version,
		})
	}
	return r
}
