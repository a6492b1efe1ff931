package sim

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// A Call is a request and its response in a test with concurrent callers.
type Call struct {
	// Worker identifies the concurrent caller that made the call. The calls of one worker do not overlap.
	Worker int
	Op     evaluate.Op
	Result evaluate.Result
	// Err is an error that etcd's API defines (see APIError), or nil.
	Err error
	// Unknown is set if the call failed, but might have taken effect. The worker then makes no further calls.
	Unknown bool
	// Begin and End are the Recorder's logical times before and after the call.
	Begin, End int64
}

func (c *Call) String() string {
	s := fmt.Sprintf("worker %d, %d to %d: %s\n\t-> ", c.Worker, c.Begin, c.End, FormatOp(c.Op))
	if c.Unknown {
		return s + "unknown"
	}
	return s + FormatResult(c.Op, c.Result, c.Err)
}

// Recorder records calls. Different workers may use it concurrently.
type Recorder struct {
	clock atomic.Int64
	calls [][]*Call
}

// NewRecorder returns a Recorder for workers 0 to n-1.
func NewRecorder(n int) *Recorder { return &Recorder{calls: make([][]*Call, n)} }

// Now returns the next value of the logical clock. Each call advances the clock.
func (r *Recorder) Now() int64 { return r.clock.Add(1) }

// Do calls fn(op) and records the call.
func (r *Recorder) Do(worker int, op evaluate.Op, fn func(evaluate.Op) (evaluate.Result, error)) *Call {
	c := &Call{Worker: worker, Op: op, Begin: r.Now()}
	c.Result, c.Err = fn(op)
	if c.Err != nil {
		if e := APIError(c.Err); e != nil {
			c.Err = e
		} else {
			c.Unknown = true
		}
	}
	c.End = r.Now()
	r.calls[worker] = append(r.calls[worker], c)
	return c
}

// Calls returns all calls, grouped by worker. Each worker's calls are in order.
// REQUIRES: recording has ended.
func (r *Recorder) Calls() []*Call { return slices.Concat(r.calls...) }
