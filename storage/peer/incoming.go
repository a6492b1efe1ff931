package peer

import (
	"context"
	"sync"
	"sync/atomic"
)

// Incoming is a call that another member has made.
type Incoming struct {
	callContext
	in      *inbound
	id      uint64
	method  byte
	payload []byte
	size    int
	// isRelayed is set if the call takes a detour. Its payload then begins with a path.
	isRelayed bool
}

// Context returns a context that ends when the caller gives up or becomes unreachable.
func (c *Incoming) Context() context.Context { return &c.callContext }

// Method returns the call's method.
func (c *Incoming) Method() byte { return c.method }

// Payload returns the call's payload, which the handler owns.
func (c *Incoming) Payload() []byte { return c.payload }

// Serve passes c to Handler.Call on a worker goroutine. REQUIRES: c has not been answered.
func (c *Incoming) Serve() { c.in.t.workers.do(c) }

// handle runs the call's handler, on a worker.
func (c *Incoming) handle() {
	serve := c.in.t.cfg.Handler.Call
	if c.isRelayed {
		serve = c.in.t.serveRelayedCall
	}
	reply, err := serve(c.stdContext(), c.in.member, c.method, c.payload)
	c.in.answer([]record{c.answer(reply, err)})
}

// answer wraps the handler's reply or error in a [record] for the caller. It also cancels the call's context.
func (c *Incoming) answer(reply []byte, err error) record {
	c.markCanceled()
	if err == nil && len(reply) <= MaxPayloadBytes {
		return record{kind: recordReply, id: c.id, payload: reply}
	}
	f := failure{class: classUnknown, message: "the reply is too large"}
	if err != nil {
		f = failureOf(err)
	}
	return f.record(c.id)
}

// callContext is the context of an incoming call. It allocates lazily, because most calls are
// answered before anything waits on Done.
type callContext struct {
	// Context is the connection's context.
	context.Context //nolint:containedctx // This type is a context.
	canceled        atomic.Bool

	// mu guards the fields below. It is held during calls into the context package, which takes its own locks.
	mu     sync.Mutex
	stdCtx context.Context //nolint:containedctx // As above.
	cancel context.CancelFunc
}

// Err implements context.Context.
func (x *callContext) Err() error {
	if x.canceled.Load() {
		return context.Canceled
	}
	return x.Context.Err()
}

// Done implements context.Context.
func (x *callContext) Done() <-chan struct{} { return x.stdContext().Done() }

// stdContext returns a standard context that ends when x ends. Derive child contexts from the result, because package
// context starts a goroutine for each child of a custom context such as x.
func (x *callContext) stdContext() context.Context {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.stdCtx == nil {
		x.stdCtx, x.cancel = context.WithCancel(x.Context)
		if x.canceled.Load() {
			x.cancel()
		}
	}
	return x.stdCtx
}

func (x *callContext) markCanceled() {
	x.canceled.Store(true)
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.cancel != nil {
		x.cancel()
	}
}
