package faults

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// recorder keeps all requests and responses, with their times.
type recorder struct {
	clk   clock.Clock
	start time.Time
	// timeout is how long clients wait for a response.
	timeout time.Duration
	// requestedCompactRev is the highest revision whose compaction was requested.
	requestedCompactRev atomic.Int64

	mu  sync.Mutex
	ops []*op // guarded by mu; an op belongs to its client until the request returns
	// failures counts errors by their text.
	failures      map[string]int // guarded by mu
	answers       int            // guarded by mu
	targetReached chan struct{}  // closed when answers reaches targetAnswers; guarded by mu
	targetAnswers int            // guarded by mu
	// resumed is closed when paused workers may continue. It is nil while they are not paused. Guarded by mu.
	resumed chan struct{}
}

func newRecorder(clk clock.Clock) *recorder {
	return &recorder{clk: clk, start: clk.Now(), timeout: requestTimeout, failures: map[string]int{}}
}

// now is the time since the session began.
func (r *recorder) now() time.Duration { return r.clk.Since(r.start) }

// pauseWorkers pauses the workers until resumeWorkers is called.
func (r *recorder) pauseWorkers() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.resumed == nil {
		r.resumed = make(chan struct{})
	}
}

// resumeWorkers resumes the workers if they are paused.
func (r *recorder) resumeWorkers() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.resumed != nil {
		close(r.resumed)
		r.resumed = nil
	}
}

// await blocks while the workers are paused. It returns false if stop is closed first.
func (r *recorder) await(stop <-chan struct{}) bool {
	r.mu.Lock()
	quiet := r.resumed
	r.mu.Unlock()
	if quiet == nil {
		return true
	}
	select {
	case <-quiet:
		return true
	case <-stop:
		return false
	}
}

// begin records that a request is being sent. It tags each written value with the request's ID.
func (r *recorder) begin(client string, q request) *op {
	r.mu.Lock()
	defer r.mu.Unlock()
	o := &op{request: q, client: client, id: int64(len(r.ops) + 1)}
	for i := range o.then {
		if s := &o.then[i]; s.verb == put {
			s.value = valueOf(o.id, s.value)
		}
	}
	r.ops = append(r.ops, o)
	o.sentAt = r.now()
	return o
}

// end records a request's final outcome.
func (r *recorder) end(o *op) {
	ret := r.now()
	r.mu.Lock()
	defer r.mu.Unlock()
	o.returnedAt = ret
	if o.outcome != answered {
		r.failures[o.failure]++
		return
	}
	if r.answers++; r.targetReached != nil && r.answers >= r.targetAnswers {
		close(r.targetReached)
		r.targetReached = nil
	}
}

// afterAnswers returns a channel that is closed when n more requests have been answered.
//
// REQUIRES: the channel of the previous call is closed.
func (r *recorder) afterAnswers(n int) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	done := make(chan struct{})
	r.targetReached, r.targetAnswers = done, r.answers+n
	return done
}
