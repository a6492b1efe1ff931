package telemetry

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

const (
	// maxLogWait limits the time per second that callers spend waiting for the log output, summed over all callers.
	maxLogWait = 100 * time.Millisecond
	// maxLogCloseWait is how long the shutdown waits for queued log lines.
	maxLogCloseWait = 5 * time.Second
	// maxQueuedLogBytes limits the queued log lines. Further lines are dropped.
	maxQueuedLogBytes = 4 << 20
)

// logQueue lets the member continue while a log output is blocked, for example by a full pipe or a hanging disk.
type logQueue struct {
	clock clock.Clock
	// logger receives the warning about dropped lines.
	logger *slog.Logger
	// dropped counts all dropped lines.
	dropped atomic.Int64
	// unreported counts the lines dropped since the last warning.
	unreported atomic.Int64

	// mu guards the fields below. No other lock is taken while mu is held.
	mu sync.Mutex
	// writes holds the pending writes. The first one is in progress.
	writes []logWrite
	// size is the total size of the pending writes, in bytes.
	size int
	// allowance is the unused part of maxLogWait. It is refilled at refillAt.
	allowance time.Duration
	refillAt  time.Time
}

type logWrite struct {
	run  func()
	size int
	done chan struct{}
}

// newLogger returns a logger for h. The handler must write through the queue.
func (q *logQueue) newLogger(h slog.Handler) *slog.Logger {
	q.logger = slog.New(h)
	return q.logger
}

// add appends the write of one line to the queue. If the queue was empty, add waits briefly for the write to finish, so
// that a crash rarely loses a line.
func (q *logQueue) add(size int, write func()) {
	if q.queuedBytes() >= maxQueuedLogBytes {
		q.dropped.Add(1)
		q.unreported.Add(1)
	} else if done, idle := q.push(size, write); idle {
		start := q.clock.Now()
		q.wait(done, q.spend(start, 0))
		q.spend(start, q.clock.Since(start))
	}
}

// spend subtracts the given waiting time from q.allowance, and returns the remainder.
func (q *logQueue) spend(now time.Time, waited time.Duration) time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !now.Before(q.refillAt) {
		q.allowance = maxLogWait
		q.refillAt = now.Add(time.Second)
	}
	q.allowance -= waited
	return q.allowance
}

// close calls closeOutputs after the queued writes. It gives up if the output stays blocked.
func (q *logQueue) close(closeOutputs func() error) error {
	var err error
	closed := make(chan struct{})
	q.push(0, func() {
		q.warnOfDropped()
		q.push(0, func() { // Close the outputs only after the warning is written.
			err = closeOutputs()
			close(closed)
		})
	})
	if !q.wait(closed, maxLogCloseWait) {
		return nil // Printing an error could block too.
	}
	return err
}

func (q *logQueue) push(size int, run func()) (done <-chan struct{}, idle bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	w := logWrite{run: run, size: size, done: make(chan struct{})}
	if idle = len(q.writes) == 0; idle {
		go func() {
			q.drain()
			if q.unreported.Load() > 0 {
				q.push(0, q.warnOfDropped)
			}
		}()
	}
	q.writes = append(q.writes, w)
	q.size += size
	return w.done, idle
}

// warnOfDropped logs the number of dropped lines. Call it only from a queued write, so that q.close cannot close the
// outputs before the warning is written.
func (q *logQueue) warnOfDropped() {
	if n := q.unreported.Swap(0); n > 0 {
		q.logger.Warn("dropped log lines because the log output was blocked", "lines", n)
	}
}

// drain runs the queued writes in order, until none is left.
func (q *logQueue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.writes) > 0 {
		w := q.writes[0]
		q.mu.Unlock()
		w.run()
		q.mu.Lock()
		q.writes[0] = logWrite{} // Free the line.
		q.writes = q.writes[1:]
		q.size -= w.size
		close(w.done)
	}
	q.writes = nil
}

// wait blocks until the done channel is closed or the time limit expires. It reports whether the channel was closed.
func (q *logQueue) wait(done <-chan struct{}, limit time.Duration) bool {
	timer := q.clock.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C():
		return false
	}
}

func (q *logQueue) queuedBytes() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.size
}

func (q *logQueue) register(reg prometheus.Registerer) {
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_log_queued_bytes", Help: "Size of the log lines that wait for the log output.",
	}, func() float64 { return float64(q.queuedBytes()) })
	promauto.With(reg).NewCounterFunc(prometheus.CounterOpts{
		Name: "pebbledash_log_dropped_lines_total", Help: "Log lines that were dropped because the log output was blocked.",
	}, func() float64 { return float64(q.dropped.Load()) })
}
