package tracing

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Step is a point on a request's path.
type Step int

// The steps are listed in the order in which a request passes them. A request may skip some steps.
const (
	// Queued and Admitted mark the start and the end of the wait for admission.
	Queued Step = iota
	Admitted
	// Forwarded and Returned mark the start and the end of a round trip to the sequencer.
	Forwarded
	Returned

	// Submitted is when a write begins to wait for its evaluation.
	Submitted
	Evaluating
	Evaluated
	// Proposed is when raft receives the entry.
	Proposed
	// Logged is when the entry is synced locally.
	Logged
	// Committed is when raft has committed the write's log entry, and the entry is about to be applied.
	Committed
	// Applied is when the entry's effects can be read.
	Applied
	// Confirming and Confirmed are the steps of a write that changes nothing, such as the delete of a missing key.
	// Between these two steps, the write waits for earlier writes to be applied, and for raft to confirm the
	// sequencer's leadership.
	Confirming
	Confirmed

	// ReadPointRequested is when a read asks the sequencer which revision to read at.
	ReadPointRequested
	// ReadPointReceived is when the sequencer's answer arrives.
	ReadPointReceived
	// Ready is when this member has applied the revision that a read or a forwarded write needs.
	Ready
	Reading
	Read

	numSteps
)

// A Request holds the times at which one request passed its steps. Its methods may be called concurrently. The methods
// of a nil Request do nothing, so nil stands for a request that is not traced.
type Request struct {
	clock clock.Clock
	// at holds the time of each step in Unix nanoseconds, or 0 if the request has not passed the step.
	at [numSteps]atomic.Int64
}

// New returns a Request in which no step is recorded yet.
func New(c clock.Clock) *Request { return &Request{clock: c} }

// Mark records the current time for step s, replacing any earlier time.
func (r *Request) Mark(s Step) {
	if r != nil {
		r.at[s].Store(r.clock.Now().UnixNano())
	}
}

// MarkAt is like Mark, but records the given time instead of the current time.
func (r *Request) MarkAt(s Step, at time.Time) {
	if r != nil {
		r.at[s].Store(at.UnixNano())
	}
}

// At returns the time at which the request passed a step, or false if it has not.
func (r *Request) At(s Step) (time.Time, bool) {
	if r == nil {
		return time.Time{}, false
	}
	ns := r.at[s].Load()
	return time.Unix(0, ns), ns != 0
}

type contextKey struct{}

// NewContext returns a context with r in it.
func NewContext(ctx context.Context, r *Request) context.Context {
	return context.WithValue(ctx, contextKey{}, r)
}

// From returns the context's Request, nil if it has none.
func From(ctx context.Context) *Request {
	r, _ := ctx.Value(contextKey{}).(*Request)
	return r
}
