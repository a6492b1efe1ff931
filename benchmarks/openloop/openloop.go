package openloop

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// Arrivals generates the times at which requests are due. They form a Poisson process, like the requests of many
// independent clients.
type Arrivals struct {
	mean   float64 // the mean interval, in seconds
	random *rand.Rand
	last   float64 // the previous result of Next, in seconds since the start
}

// NewArrivals returns a random schedule with the given average number of requests per second. The same seed gives the
// same schedule.
func NewArrivals(rate float64, seed uint64) *Arrivals {
	return &Arrivals{mean: 1 / rate, random: rand.New(rand.NewPCG(seed, 0))}
}

// Next returns the due time of the next request, relative to the start.
func (a *Arrivals) Next() time.Duration {
	a.last += a.random.ExpFloat64() * a.mean
	return time.Duration(a.last * float64(time.Second))
}

// maxOutstanding limits the number of unanswered requests in one call of Run. Further requests are delayed, but their
// latency is still measured from when they were due.
const maxOutstanding = 4096

// Run calls fn in a new goroutine for each request that is due between begin and end. It stops early if ctx is done,
// but always waits for the calls to return.
func Run(ctx context.Context, rate float64, seed uint64, begin, end time.Time, fn func(i int, due time.Time)) {
	if rate <= 0 {
		return
	}
	arrivals := NewArrivals(rate, seed)
	slots := make(chan struct{}, maxOutstanding)
	var wg sync.WaitGroup
	defer wg.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for i := 0; ; i++ {
		due := begin.Add(arrivals.Next())
		if !due.Before(end) {
			return
		}
		if wait := time.Until(due); wait > 0 {
			timer.Reset(wait)
			select {
			case <-timer.C:
			case <-ctx.Done():
				return
			}
		}
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return
		}
		wg.Go(func() {
			defer func() { <-slots }()
			fn(i, due)
		})
	}
}

// Recorder keeps the latencies of the requests that were due between two times.
type Recorder struct {
	from, to time.Time
	mu       sync.Mutex // guards the fields below
	// latencies are measured from a request's due time to its response.
	latencies []time.Duration
	// reported is the number of latencies that Recent has returned.
	reported int
}

// NewRecorder returns a Recorder for the requests that are scheduled to be sent in the interval [from, to).
func NewRecorder(from, to time.Time) *Recorder { return &Recorder{from: from, to: to} }

// Done records that the response to a request has just arrived. The request was scheduled to be sent at dueTime.
func (r *Recorder) Done(dueTime time.Time) { r.Record(dueTime, time.Since(dueTime)) }

// Record stores the latency of a request that was scheduled to be sent at dueTime.
func (r *Recorder) Record(dueTime time.Time, took time.Duration) {
	if dueTime.Before(r.from) || !dueTime.Before(r.to) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latencies = append(r.latencies, took)
}

// Latencies returns all recorded latencies, sorted.
func (r *Recorder) Latencies() []time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(slices.Values(r.latencies))
}

// Recent returns the latencies that were recorded since its last call, sorted.
func (r *Recorder) Recent() []time.Duration {
	r.mu.Lock()
	recent := r.latencies[r.reported:]
	r.reported = len(r.latencies)
	r.mu.Unlock()
	return slices.Sorted(slices.Values(recent))
}
