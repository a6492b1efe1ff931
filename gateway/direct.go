package gateway

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/transport"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Most calls are short ones about a key or two, and to wake a goroutine for each costs as
// much as the rest. Where gateway/transport serves, these go another way: who reads the
// connection checks the writes that have come together and gives them to their groups at
// once; who has applied a commit answers all of it, by one write for each connection, and
// gives the seats to those who wait for them. Reads of one key that have come together share a
// goroutine (direct_reads.go).
//
// A call that has to wait for something else than its commit or a seat has a goroutine and its
// handler, and so has one that is refused, is large, may delete many keys, or makes the checks
// panic. What unary does around a handler is done here too.

// maxDirectBytes is how large answers may be, and requests that have to be copied: others would
// keep those waiting who read the connection, or wait for the same commit.
const maxDirectBytes = 32 << 10

// directCall is a call on that way.
type directCall struct {
	group.Proposal
	server  *Server
	call    *transport.Call
	ctx     context.Context //nolint:containedctx // It is the call's.
	metrics *methodMetrics
	req     proto.Message
	checked member.TableVersion
	traced  *tracedCall
	began   time.Time
	// together says that the call was added to the writes that begin together. Another one has
	// its handler, from inside.
	together bool
	// stage says who answers: whoever makes it stageAnswered.
	stage atomic.Int32
	// visit is the call's where it is inside; seat waits for that, if it has to.
	visit admission.Visit
	seat  *admission.Later
	// put is the operation, if it is one.
	put evaluate.Put
}

const (
	// stageWaiting is before the storage has the request: seat says who answers. stageLeft is
	// after it was given up there; the visit is the seat's then.
	stageWaiting = iota
	stageLeft
	stageBegun
	stageAnswered
)

// serveDirectly has t give calls of the KV service to serveDirect, if the store can do that.
func (s *Server) serveDirectly(t *transport.Server) {
	if m, ok := s.store.(*member.Member); ok {
		s.member = m
		t.Direct(func(calls []*transport.Call) { s.serveDirect(calls) },
			pb.KV_Range_FullMethodName, pb.KV_Put_FullMethodName, pb.KV_DeleteRange_FullMethodName, pb.KV_Txn_FullMethodName)
	}
}

// directBatch are calls that begin together.
type directBatch struct {
	server *Server
	writes member.WriteBatch
	reads  []*directCall
	// began is the present, and late until when writes may last.
	began, late time.Time
}

func (s *Server) newBatch() directBatch {
	return directBatch{server: s, writes: s.member.NewWriteBatch(), began: s.clock.Now(), late: deadlineIn(s.cfg.RequestTimeout)}
}

// deadlineIn is in that time, by the clock of contexts.
func deadlineIn(d time.Duration) time.Time {
	return time.Now().Add(d) //nolint:forbidigo // Contexts know no other.
}

// begin has them done.
func (b *directBatch) begin() {
	b.writes.Submit()
	if len(b.reads) > 0 {
		go (&readBatch{reads: b.reads}).answer()
	}
}

// serveDirect takes the calls that one read of a connection has brought, and returns how many
// do not go the usual way.
func (s *Server) serveDirect(calls []*transport.Call) (taken int) {
	b := s.newBatch()
	usual := s.headers.raft.IsLearner() || s.alarms.now.Load().corrupt
	for _, c := range calls {
		if usual || !b.take(c) {
			c.Serve()
			continue
		}
		taken++
	}
	b.begin()
	return taken
}

// take takes a call. It returns false if that has to go the usual way: then nothing was done.
func (b *directBatch) take(c *transport.Call) bool {
	s := b.server
	d := &directCall{server: s, call: c, ctx: c.Context(), metrics: s.metrics.methods[c.Method()], began: b.began}
	d.Caller = d
	if !b.enter(d) {
		return false
	}
	d.count()
	op := d.Op
	if op != nil && d.traced != nil {
		d.Set(d.ctx, op, directAnswers{s})
	}
	switch {
	case s.cfg.Admission != nil && !d.visit.Inside():
		d.waitForSeat()
	case op == nil:
		b.reads = append(b.reads, d)
	case !d.together:
		go d.serve()
	default:
		d.begun(b)
	}
	return true
}

// enter checks a call and has it take its seat, if there is one; a write that has one is added to
// the others.
func (b *directBatch) enter(d *directCall) (ok bool) {
	s := b.server
	defer func() {
		if recover() != nil { // So will the handler, and somebody looks after that there.
			d.visit.Leave()
			ok = false
		}
	}()
	if d.call.Method() == pb.KV_Range_FullMethodName {
		if !d.isShortRead() {
			return false
		}
	} else {
		op := d.decode()
		if op == nil || !d.mayNow(op) {
			return false
		}
		d.Set(d.ctx, op, directAnswers{s})
	}
	if s.cfg.Admission != nil {
		if d.visit = s.cfg.Admission.Arrive(d.call.Method(), d.req); !d.visit.Inside() {
			return true
		}
	}
	d.together = d.Op != nil && b.writes.Add(&d.Proposal, d.checked)
	return true
}

// begun is after the call was added to the writes.
func (d *directCall) begun(b *directBatch) {
	d.stage.Store(stageBegun)
	d.call.OnEnd(d.giveUp, b.late)
}

// decode returns the operation that is asked for, if it is a write that is as it should be.
func (d *directCall) decode() evaluate.Op {
	s, b := d.server, d.call.Message()
	switch d.call.Method() {
	case pb.KV_Put_FullMethodName:
		r := new(pb.PutRequest)
		if decodePut(b, r) != nil || checkPut(r) != nil || checkPutSize(r, s.cfg.MaxRequestBytes) != nil {
			return nil
		}
		d.req, d.put = r, toPut(r)
		return &d.put
	case pb.KV_DeleteRange_FullMethodName:
		r := new(pb.DeleteRangeRequest)
		if decodeDelete(b, r) != nil || checkDelete(r) != nil || checkSize(r, s.cfg.MaxRequestBytes) != nil {
			return nil
		}
		d.req = r
		return new(toDelete(r))
	case pb.KV_Txn_FullMethodName:
		r, err := decodeTxn(b)
		if err != nil || checkTxn(r, s.cfg.MaxTxnOps) != nil || checkTxnSize(r, s.cfg.MaxRequestBytes) != nil {
			return nil
		}
		t := toTxn(r)
		if d.req = r; t.readOnly {
			return nil
		}
		return &t.txn
	}
	return nil
}

// mayNow says whether a write is permitted and finds room, as far as that is known without
// waiting.
func (d *directCall) mayNow(op evaluate.Op) bool {
	s := d.server
	users := s.auth.state.Load()
	if users == nil || !s.quota.hasRoom(op) {
		return false
	}
	by, err := s.auth.as(d.ctx, users)
	if err != nil {
		return false
	}
	d.checked = by.tableVersion()
	if !by.Enabled() {
		return true
	}
	switch r := d.req.(type) {
	case *pb.PutRequest:
		return r.Lease == 0 && s.mayPut(d.ctx, by, r) == nil
	case *pb.DeleteRangeRequest:
		return mayDelete(by, r) == nil
	case *pb.TxnRequest:
		return !attaches(r) && s.mayTxn(d.ctx, by, r) == nil
	}
	return false
}

// attaches says whether a transaction may attach a key to a lease, of which more must be known.
func attaches(r *pb.TxnRequest) bool {
	for _, branch := range [...][]*pb.RequestOp{r.Success, r.Failure} {
		for _, op := range branch {
			if op.GetRequestPut().GetLease() != 0 || op.GetRequestTxn() != nil {
				return true
			}
		}
	}
	return false
}

// count begins what is measured of a call.
func (d *directCall) count() {
	s := d.server
	s.codec.received.Add(int64(d.call.Len()))
	d.metrics.started.Inc()
	d.metrics.received.Inc()
	d.metrics.countResource(d.req)
	if s.tracer != nil {
		d.ctx, d.traced = s.tracer.begin(d.ctx, d.call.Method())
	}
}

// waitForSeat has the call wait until it may come in.
func (d *directCall) waitForSeat() {
	s := d.server
	s.trace(d.ctx).Mark(tracing.Queued)
	d.seat = &admission.Later{Caller: d}
	d.call.OnEnd(d.leaveLine, deadlineIn(s.cfg.Admission.MaxWait()))
	d.visit.WaitLater(d.ctx, d.req, d.seat, s.seatDirect)
}

// seatDirect is told by the admission whose turn it is, or will not come.
func (s *Server) seatDirect(seats []*admission.Later) {
	b := s.newBatch()
	for _, seat := range seats {
		d := seat.Caller.(*directCall)
		if seat.Err != nil {
			go d.answerRefused(seat.Err)
			continue
		}
		s.trace(d.ctx).Mark(tracing.Admitted)
		op := d.Op
		if op == nil {
			b.reads = append(b.reads, d)
			continue
		}
		if b.join(d, op) {
			d.begun(&b)
		} else {
			go d.serve()
		}
	}
	b.begin()
}

// join adds a write that has got its seat to the others. It returns false if its handler has to
// serve it.
func (b *directBatch) join(d *directCall, op evaluate.Op) (ok bool) {
	defer func() {
		if recover() != nil { // as in enter
			ok = false
		}
	}()
	d.Set(d.ctx, op, directAnswers{b.server})
	return b.server.quota.hasRoom(op) && b.writes.Add(&d.Proposal, d.checked)
}

// answerRefused answers a call that has not got a seat.
func (d *directCall) answerRefused(err error) {
	if d.ctx.Err() == nil {
		d.server.refused("too many wait for their turn", slog.String("request", typeOf(d.req)))
	}
	d.answerAlone(nil, err)
}

// leaveLine ends a call that waits for its seat and for which nobody waits any more, or that has
// waited for too long. One that has got its seat goes on: a write is told anew how long it has.
func (d *directCall) leaveLine(err error) {
	tooLong := errors.Is(err, transport.ErrLate)
	if !d.seat.GiveUp(tooLong) {
		return
	}
	d.stage.Store(stageLeft)
	if tooLong {
		err = rpctypes.ErrGRPCRequestTooManyRequests
	}
	d.answerRefused(err)
}

// giveUp ends a write whose outcome nobody waits for any more, or has waited for long enough.
func (d *directCall) giveUp(err error) {
	if !d.stage.CompareAndSwap(stageBegun, stageAnswered) {
		return
	}
	d.GiveUp()
	if errors.Is(err, transport.ErrLate) {
		err = rpctypes.ErrGRPCTimeout
	}
	d.answerAlone(nil, err)
}

// directAnswers has answerDirect told.
type directAnswers struct{ *Server }

// Finished implements group.Listener.
func (a directAnswers) Finished(ls []*group.Proposal) { a.answerDirect(ls) }

// answerDirect is told by the storage what has come of writes. It does not wait.
func (s *Server) answerDirect(ls []*group.Proposal) {
	var answers transport.Answers
	var seated admission.Seated
	var room answerRoom
	now := s.clock.Now()
	for _, l := range ls {
		d := l.Caller.(*directCall)
		if !d.stage.CompareAndSwap(stageBegun, stageAnswered) {
			continue
		}
		took := now.Sub(d.began)
		res, err := l.Outcome()
		switch {
		case errors.Is(err, group.ErrNotSequencer), errors.Is(err, evaluate.ErrMultiGroup), errors.Is(err, evaluate.ErrMirroring),
			errors.Is(err, evaluate.ErrRecordsChanged):
			go d.serve() // Nothing was done: the handler knows who can.
		case d.traced != nil, took >= s.cfg.SlowRequest, res.Bytes() > maxDirectBytes:
			go d.serveResult() // That takes long, and others wait.
		default:
			resp, err := d.respond(&room)
			d.answer(&answers, &seated, took, resp, err)
		}
	}
	seated.Tell() // The storage goes on while the answers are sent.
	answers.Send()
}

// serveResult answers a write that the storage has answered, on a goroutine of its own.
func (d *directCall) serveResult() { d.answerAlone(d.respond(new(answerRoom))) }

// answerRoom has room for answers that are encoded one after the other.
type answerRoom struct {
	put *putAnswer
	txn *txnAnswer
}

// cleared returns what room has, or something new, as if nobody had used it.
func cleared[A any](room **A) *A {
	if *room == nil {
		*room = new(A)
	} else {
		var zero A
		**room = zero
	}
	return *room
}

// respond is the answer to a write that the storage has answered. It is valid until room is used
// again.
func (d *directCall) respond(room *answerRoom) (resp any, err error) {
	res, err := d.Outcome()
	if err != nil {
		return nil, toGRPC(err)
	}
	defer func() {
		if p := recover(); p != nil {
			resp, err = nil, d.server.caught(d.call.Method(), p)
		}
	}()
	d.server.member.Answered(&d.Proposal)
	h := &d.server.headers
	switch op := d.Op.(type) {
	case *evaluate.Txn:
		a := cleared(&room.txn)
		a.fill(op, res)
		h.fill(&a.header, res.Revision)
		return &a.resp, nil
	case *evaluate.DeleteRange:
		a := new(deleteAnswer)
		a.fill(res)
		h.fill(&a.header, res.Revision)
		return &a.resp, nil
	default:
		a := cleared(&room.put)
		a.fill(res)
		h.fill(&a.header, res.Revision)
		return &a.resp, nil
	}
}

// serve has the handler answer a call, on a goroutine of its own.
func (d *directCall) serve() { d.answerAlone(d.handle()) }

func (d *directCall) handle() (resp any, err error) {
	defer func() {
		if p := recover(); p != nil {
			resp, err = nil, d.server.caught(d.call.Method(), p)
		}
	}()
	kv := kvServer{Server: d.server}
	switch r := d.req.(type) {
	case *pb.RangeRequest:
		return kv.Range(d.ctx, r)
	case *pb.PutRequest:
		return kv.Put(d.ctx, r)
	case *pb.DeleteRangeRequest:
		return kv.DeleteRange(d.ctx, r)
	case *pb.TxnRequest:
		return kv.Txn(d.ctx, r)
	}
	return nil, errInternal
}

func (d *directCall) answerAlone(resp any, err error) {
	var answers transport.Answers
	var seated admission.Seated
	d.answer(&answers, &seated, d.server.clock.Since(d.began), resp, err)
	answers.Send()
	seated.Tell()
}

// answer ends the call and what is measured of it, and gives its seat back.
func (d *directCall) answer(answers *transport.Answers, seated *admission.Seated, took time.Duration, resp any, err error) {
	s := d.server
	d.metrics.sent.Inc()
	d.metrics.finish(codeOf(err))
	d.metrics.observe(d.req, took, err)
	if took >= s.cfg.SlowRequest {
		s.slow(d.call.Method(), d.req, took, err)
	}
	d.traced.end(err)
	if d.stage.Load() != stageLeft {
		d.visit.LeaveTo(seated)
	}
	answers.Add(d.call, resp, err)
}
