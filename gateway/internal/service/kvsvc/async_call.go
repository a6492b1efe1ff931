package kvsvc

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/storage/group"
)

// An asyncCall is a write or a single-key read that is served without a goroutine of its own. Waking a goroutine for
// such a short call would double its cost. Instead, goroutines that are already running each do a part of the work:
//
//  1. The goroutine that reads the connection decodes and checks the call. If no seat is free, the call is queued.
//  2. The goroutine that gives the call a seat starts it, as part of a [callBatch].
//  3. The goroutine that applies the write answers the call.
//
// A call gets its own goroutine if it must wait for anything other than a seat or the raft commit.
type asyncCall struct {
	call.Unary
	server *Server
	// proposal holds the operation of a write, and later its outcome. Its Op is nil for a read.
	proposal group.Proposal
	call     *transport.Call
	// visit holds the call's seat, once the call has been admitted.
	visit admission.Visit
	// claim holds the memory of the request and of the answer. The call runs in this context.
	claim call.Claim
	// ticket holds the call's place in the queue.
	ticket *admission.Ticket
	// deadline is when a proposed write times out. If the write is retried, the same deadline applies.
	deadline time.Time
	// settled is set when a proposed write finishes or is abandoned. Whichever goroutine sets it first must answer
	// the call.
	settled atomic.Bool
	// put holds the decoded request if the call is a Put. Keeping it in this struct saves an allocation.
	put pb.PutRequest
}

func (s *Server) newAsyncCall(tc *transport.Call, now time.Time) *asyncCall {
	c := &asyncCall{Unary: s.cfg.Interceptor.NewUnary(tc.Context(), tc.Method(), now), server: s, call: tc}
	c.claim.Init(c.Ctx, s.cfg.Claims, service.EncodedCopies)
	return c
}

// prepare decodes and checks the request, and asks for a seat without blocking. It returns false if the call cannot be
// served as an asyncCall. The call then holds no resources, and the caller must pass it to the ordinary gRPC handler.
func (c *asyncCall) prepare() (ok bool) {
	// On a panic, return false. The ordinary gRPC handler then serves the call, and logs any further panic.
	defer func() { _ = recover() }()
	s := c.server
	req, err := s.cfg.Codec.DecodeShort(c.call.Method(), c.call.Message(), &c.put)
	if err != nil || s.cfg.Interceptor.CheckAvailable(req) != nil {
		return false
	}
	c.Req = req
	read, isRead := req.(*pb.RangeRequest)
	txn, isTxn := req.(*pb.TxnRequest)
	if (isRead && len(read.RangeEnd) > 0) || (isTxn && request.IsReadOnly(txn)) {
		return false // The request is neither a write nor a single-key read.
	}
	if !isRead {
		op, by, err := s.writer.prepareWrite(c.Ctx, c.Req, s.Users.TryIdentify)
		if err != nil || s.Users.CheckRequest(c.Ctx, by, c.Req) != nil {
			return false
		}
		c.proposal.UserData = c
		c.proposal.Op = op
		c.proposal.TableVersion = by.TableVersion()
	}
	if !c.claim.Begin(req, c.call.Len()) {
		return false
	}
	if s.cfg.Admission != nil {
		c.visit = s.cfg.Admission.Arrive(c.call.Method(), c.Req)
	}
	return true
}

// enqueue queues the call until the admission limiter lets it run.
func (c *asyncCall) enqueue() {
	s := c.server
	s.cfg.Interceptor.WaitBegan(c.Ctx)
	c.ticket = c.visit.Ticket(c)
	c.call.OnEnd(c.dequeue, deadlineIn(s.cfg.Admission.MaxWait()))
	c.ticket.Enqueue(c.Ctx, c.Req, s.startAdmitted)
}

// dequeue ends a queued call after a cancellation or a timeout.
func (c *asyncCall) dequeue(err error) {
	timedOut := errors.Is(err, transport.ErrTimeLimit)
	if !c.ticket.Cancel(timedOut) {
		// The call has just left the queue, so Server.startAdmitted will deal with it.
		return
	}
	if timedOut {
		err = rpctypes.ErrGRPCRequestTooManyRequests
	}
	c.refuse(err)
}

// refuse returns err to the client of a call that was not admitted.
func (c *asyncCall) refuse(err error) {
	c.server.cfg.Interceptor.WaitEnded(c.Ctx, c.Req, err)
	c.answerNow(nil, err)
}

// abandon fails a write call that was cancelled or has timed out. The write itself may still take effect.
func (c *asyncCall) abandon(err error) {
	if errors.Is(err, transport.ErrTimeLimit) && c.mayWaitLonger() {
		c.call.OnEnd(c.abandon, deadlineIn(c.server.cfg.ElectionTimeout))
		return
	}
	if c.settled.Swap(true) {
		return
	}
	c.proposal.GiveUp()
	c.server.store.ObserveAbandonedWrite()
	if errors.Is(err, transport.ErrTimeLimit) {
		err = rpctypes.ErrGRPCTimeout
	}
	c.answerNow(nil, err)
}

// maxQueueTime is how long a write may wait for its turn in its raft group, beyond the request timeout.
const maxQueueTime = 15 * time.Second

// mayWaitLonger reports whether a write that has reached its timeout is only behind others. A timeout would reach
// kube-apiserver's client as a server error, although the store works.
func (c *asyncCall) mayWaitLonger() bool {
	s := c.server
	last := s.writer.lastSuccess.Load()
	now := s.Clock.Now()
	return now.Sub(time.Unix(0, last)) < s.cfg.ElectionTimeout && now.Sub(c.Began) < s.cfg.RequestTimeout+maxQueueTime
}

// response builds the response from the outcome of a write.
func (c *asyncCall) response(reuse *request.ReusedAnswers) (resp any, err error) {
	defer c.RecoverPanic(&err)
	res, err := c.proposal.Outcome()
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return c.server.writer.writeResponse(c.proposal.Op, res, reuse), nil
}

// handle runs the call's handler, which may block.
func (c *asyncCall) handle() (resp any, err error) {
	defer c.RecoverPanic(&err)
	if r, ok := c.Req.(*pb.RangeRequest); ok {
		return c.server.Range(&c.claim, r)
	}
	if c.deadline.IsZero() {
		return c.server.writer.write(&c.claim, c.Req)
	}
	deadline := c.deadline
	if deadline.Before(deadlineIn(0)) {
		deadline = deadline.Add(maxQueueTime) // The write has waited behind others (see mayWaitLonger).
	}
	ctx, cancel := context.WithDeadline(&c.claim, deadline)
	defer cancel()
	resp, err = c.server.writer.write(ctx, c.Req)
	return resp, rpcerr.TranslateTimeout(c.Ctx, err)
}

// finishBlocking executes the request and sends the response. It may block, so it needs a goroutine of its own.
func (c *asyncCall) finishBlocking() { c.answerNow(c.handle()) }

// answerNow answers the call immediately, outside any batch.
func (c *asyncCall) answerNow(resp any, err error) {
	var answers transport.Answers
	var handoff admission.Handoff
	c.answer(&answers, &handoff, c.server.Clock.Since(c.Began), resp, err)
	answers.Send()
	handoff.Notify()
}

// answer ends the call, adds its response to outbox, and frees its seat. Call handoff.Notify afterwards, to wake any
// request that was waiting for the seat.
func (c *asyncCall) answer(outbox *transport.Answers, handoff *admission.Handoff, took time.Duration, resp any, err error) {
	if c.claim.IsShort(err) {
		c.visit.LeaveTo(handoff)
		go c.retryWithMemory()
		return
	}
	resp, err = c.claim.CloseWhenSent(c.server.cfg.Codec, resp, err)
	c.End(took, err)
	c.visit.LeaveTo(handoff)
	outbox.Add(c.call, resp, err)
}

// retryWithMemory waits for the memory that the call has lacked, and then for a new seat.
func (c *asyncCall) retryWithMemory() {
	if err := c.claim.AwaitMissing(c.Ctx); err != nil {
		c.answerNow(nil, err)
		return
	}
	c.deadline = time.Time{}
	c.answerNow(c.server.cfg.Interceptor.RunSeated(&c.claim, c.call.Method(), c.Req, func(context.Context, any) (any, error) { return c.handle() }))
}

// deadlineIn returns the current time plus d. It reads the real clock, because contexts use the real clock.
func deadlineIn(d time.Duration) time.Time {
	return time.Now().Add(d) //nolint:forbidigo // Contexts use the real clock.
}
