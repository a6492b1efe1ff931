package checker

import (
	"slices"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// Recorder keeps all requests and responses, with their times. It is safe for concurrent use.
type Recorder struct {
	clk   clock.Clock
	start time.Time

	mu sync.Mutex // guards the fields below
	// ops are in the order in which they were sent. An op belongs to its client until the request returns.
	ops []*Op
	// answers is the number of answered requests.
	answers int
	// targetReached is closed when answers reaches targetAnswers.
	targetReached chan struct{}
	targetAnswers int
}

// NewRecorder returns a Recorder whose time begins now.
func NewRecorder(clk clock.Clock) *Recorder {
	return &Recorder{clk: clk, start: clk.Now()}
}

// Now is the time since the session began.
func (r *Recorder) Now() time.Duration { return r.clk.Since(r.start) }

// Ops returns all requests so far. Read them only when no client is running.
func (r *Recorder) Ops() []*Op {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.ops)
}

// AnsweredSince returns the requests that were sent after the given time, and have been answered.
func (r *Recorder) AnsweredSince(since time.Duration) []*Op {
	r.mu.Lock()
	defer r.mu.Unlock()
	var answered []*Op
	for i := len(r.ops) - 1; i >= 0 && r.ops[i].SentAt > since; i-- {
		if o := r.ops[i]; o.ReturnedAt != 0 && o.Outcome == Answered {
			answered = append(answered, o)
		}
	}
	return answered
}

// Begin records that a request is being sent. It tags each written value with the request's ID.
func (r *Recorder) Begin(client string, q Request) *Op {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := &Op{Request: q, Client: client, ID: int64(len(r.ops) + 1)}
	for i := range o.Then {
		if s := &o.Then[i]; s.Verb == Put {
			s.Value = valueOf(o.ID, s.Value)
		}
	}
	r.ops = append(r.ops, o)
	o.SentAt = r.Now()
	return o
}

// End records that a request has returned. The caller has set its outcome, and its answer or failure.
func (r *Recorder) End(o *Op) {
	ret := r.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	o.ReturnedAt = ret
	if o.Outcome != Answered {
		return
	}
	if r.answers++; r.targetReached != nil && r.answers >= r.targetAnswers {
		close(r.targetReached)
		r.targetReached = nil
	}
}

// AfterAnswers returns a channel that is closed when n more requests have been answered.
//
// NB: a later call replaces this one, whose channel is then never closed.
func (r *Recorder) AfterAnswers(n int) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	done := make(chan struct{})
	r.targetReached = done
	r.targetAnswers = r.answers + n
	return done
}
