package kvsvc

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
	"github.com/pebbledash/pebbledash/gateway/internal/request"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A callBatch starts asyncCalls that arrived together, or were admitted together.
type callBatch struct {
	server *Server
	writes member.WriteBatch
	reads  []*asyncCall
	// deadline is when the writes time out.
	deadline time.Time
}

// BatchMethods returns the methods whose calls the transport should pass to [Server.ServeBatch].
func BatchMethods() []string {
	return []string{pb.KV_Range_FullMethodName, pb.KV_Put_FullMethodName, pb.KV_DeleteRange_FullMethodName, pb.KV_Txn_FullMethodName}
}

func (s *Server) newBatch() callBatch {
	return callBatch{server: s, writes: s.store.NewWriteBatch(), deadline: deadlineIn(s.cfg.RequestTimeout)}
}

// ServeBatch starts the calls that arrived together on a connection. It does not block. Calls that cannot join the
// batch each get their own goroutine. ServeBatch returns the number of calls that became asyncCalls.
func (s *Server) ServeBatch(calls []*transport.Call) (async int) {
	b := s.newBatch()
	now := s.Clock.Now()
	for _, tc := range calls {
		if tc.Method() == pb.KV_Range_FullMethodName && !s.store.CanReadLocally() {
			// This read must wait for other members, so it cannot join the batch.
			tc.Serve()
			continue
		}
		c := s.newAsyncCall(tc, now)
		if !c.prepare() {
			tc.Serve()
			continue
		}
		async++
		s.cfg.Codec.Received.Add(int64(tc.Len()))
		c.Begin()
		c.claim.Context = c.Ctx // Begin may have added a trace.
		if s.cfg.Admission == nil || c.visit.Admitted() {
			b.add(c)
		} else {
			c.enqueue()
		}
	}
	b.start()
	return async
}

// startAdmitted starts or refuses the calls that have finished waiting for admission.
func (s *Server) startAdmitted(tickets []*admission.Ticket) {
	b := s.newBatch()
	for _, t := range tickets {
		c := t.Caller.(*asyncCall)
		var err error
		if c.visit, err = t.Outcome(); err != nil {
			go c.refuse(err)
			continue
		}
		s.cfg.Interceptor.WaitEnded(c.Ctx, c.Req, nil)
		b.add(c)
	}
	b.start()
}

// add adds an admitted call to the batch.
func (b *callBatch) add(c *asyncCall) {
	switch {
	case c.proposal.Op == nil:
		b.reads = append(b.reads, c)
	case b.addWrite(c):
		c.deadline = b.deadline
		c.call.OnEnd(c.abandon, b.deadline)
	default:
		go c.finishBlocking()
	}
}

// addWrite adds a write to the batch. It returns false if an alarm or a quota forbids the write, or if the write cannot
// be batched.
func (b *callBatch) addWrite(c *asyncCall) (ok bool) {
	// On a panic, return false. The write is then retried outside the batch, where panics are logged.
	defer func() { _ = recover() }()
	p := &c.proposal
	p.Set(&c.claim, p.Op, b.server.writer)
	return b.server.writer.admits(p.Op) && b.writes.Add(p)
}

// start starts the calls of the batch.
func (b *callBatch) start() {
	b.writes.Submit()
	if len(b.reads) > 0 {
		b.server.reader.start(&readBatch{reads: b.reads})
	}
}

// Finished implements group.Listener. It answers the writes of one commit, and does not block.
func (w *writer) Finished(proposals []*group.Proposal) {
	var answers transport.Answers
	var handoff admission.Handoff
	var reuse request.ReusedAnswers
	now := w.Clock.Now()
	if _, err := proposals[0].Outcome(); err == nil {
		w.lastSuccess.Store(now.UnixNano())
	}
	for _, p := range proposals {
		c := p.UserData.(*asyncCall)
		if c.settled.Swap(true) {
			continue
		}
		w.store.ObserveWrite(p)
		took := now.Sub(c.Began)
		res, err := p.Outcome()
		switch {
		case member.NeedsRetry(err):
			go c.finishBlocking()
		case c.IsLogged(took), res.Bytes() > grpccodec.MaxAsyncBytes:
			// This call needs extra work: a trace, a log line or a large response. Use a new goroutine, so that the
			// other writes are not delayed.
			go func() { c.answerNow(c.response(new(request.ReusedAnswers))) }()
		default:
			resp, err := c.response(&reuse)
			c.answer(&answers, &handoff, took, resp, err)
		}
	}
	// Resume the waiting calls first, so that the store has work while the answers are sent.
	handoff.Notify()
	answers.Send()
}
