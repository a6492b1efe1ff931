package peer

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
)

// Members call each other for many requests at once. A goroutine for each would cost as much as
// the rest. So a caller may be told of the answers that one frame has brought (CallAsync), and a
// member may take the calls that one frame has brought, and answer those together that are done
// together (Config.HandleBatch, Answers). On the way they are like any other call.

// AsyncCall is a call whose caller does not wait.
type AsyncCall struct {
	// Caller is whose call it is.
	Caller any
	Method byte
	// Payload is as that of Transport.Call.
	Payload []byte

	pending pendingCall
	id      uint64
	// via is the connection that the call has an id of.
	via atomic.Pointer[outbound]
}

// Outcome is what Transport.Call returns.
// REQUIRES: Config.Answered was told.
func (c *AsyncCall) Outcome() (reply []byte, err error) { return c.pending.reply, c.pending.err }

// CallAsync makes calls of a member that go together. Config.Answered is told of the outcomes, maybe
// before CallAsync returns.
func (t *Transport) CallAsync(to uint64, calls []*AsyncCall) {
	s := t.session(to)
	var failed []*AsyncCall
	fail := func(c *AsyncCall, err error) {
		c.pending.err = err
		failed = append(failed, c)
	}
	records := make([]record, 0, len(calls))
	for _, c := range calls {
		switch {
		case s == nil:
			fail(c, fmt.Errorf("%w: no connection to member %s", ErrNotSent, formatID(to)))
			continue
		case len(c.Payload) > MaxPayloadBytes:
			fail(c, fmt.Errorf("%w: a payload of %d bytes", ErrNotSent, len(c.Payload)))
			continue
		}
		c.pending.later, c.pending.method = c, c.Method
		id, err := s.calls.add(&c.pending)
		if err != nil {
			fail(c, notSent(err))
			continue
		}
		c.id = id
		c.via.Store(s)
		records = append(records, record{kind: recordCall, method: c.Method, id: id, payload: c.Payload, call: &c.pending})
	}
	if len(records) > 0 {
		queued, err := s.out.pushAll(records)
		for _, r := range records[queued:] {
			// If it is not there, the connection was lost, and has answered it.
			if c := s.calls.remove(r.id); c != nil {
				fail(c.later, notSent(err))
			}
		}
	}
	t.answered(failed)
}

// GiveUp ends a call whose outcome nobody waits for any more. If it was not answered yet, the other
// side is told that, and Config.Answered is not.
func (c *AsyncCall) GiveUp() {
	s := c.via.Load()
	if s == nil || s.calls.remove(c.id) == nil {
		return
	}
	_ = s.retract(c.id, &c.pending)
}

func (t *Transport) answered(calls []*AsyncCall) {
	if len(calls) > 0 {
		t.cfg.Answered(calls)
	}
}

// Incoming is a call that another member has made.
type Incoming struct {
	callContext
	in      *inbound
	id      uint64
	method  byte
	payload []byte
	size    int
}

// Context ends when the caller gives up or is not reachable.
func (c *Incoming) Context() context.Context { return &c.callContext }

// Method is what is asked for.
func (c *Incoming) Method() byte { return c.method }

// Payload is the handler's.
func (c *Incoming) Payload() []byte { return c.payload }

// Serve has Handler.Call answer a call that Config.HandleBatch was given, on a goroutine of its own.
// REQUIRES: it was not answered.
func (c *Incoming) Serve() { c.in.t.workers.do(c) }

// Answers gathers answers to calls that Config.HandleBatch was given, and sends them together. It is
// for one goroutine.
type Answers struct{ of []answersTo }

type answersTo struct {
	in      *inbound
	records []record
}

// Add answers a call as Handler.Call does by what it returns.
func (a *Answers) Add(c *Incoming, reply []byte, err error) {
	r := c.answer(reply, err)
	for i := range a.of {
		if a.of[i].in == c.in {
			a.of[i].records = append(a.of[i].records, r)
			return
		}
	}
	a.of = append(a.of, answersTo{c.in, []record{r}})
}

// Send sends the answers. It does not wait for anybody.
func (a *Answers) Send() {
	for _, to := range a.of {
		to.in.answer(to.records)
	}
	a.of = nil
}

// callContext is the context of a call that another member has made. It makes nothing before
// somebody asks for its end: most calls are answered before that.
type callContext struct {
	// Context is the connection's.
	context.Context //nolint:containedctx // It is one.
	gone            atomic.Bool

	// mu guards the fields below. The locks of contexts may be taken after it.
	mu     sync.Mutex
	whole  context.Context //nolint:containedctx // As above.
	cancel context.CancelFunc
}

// Err implements context.Context.
func (x *callContext) Err() error {
	if x.gone.Load() {
		return context.Canceled
	}
	return x.Context.Err()
}

// Done implements context.Context.
func (x *callContext) Done() <-chan struct{} { return x.make().Done() }

// make returns a context of package context that ends with this one: what is made of that needs no
// goroutine.
func (x *callContext) make() context.Context {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.whole == nil {
		x.whole, x.cancel = context.WithCancel(x.Context)
		if x.gone.Load() {
			x.cancel()
		}
	}
	return x.whole
}

func (x *callContext) end() {
	x.gone.Store(true)
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.cancel != nil {
		x.cancel()
	}
}
