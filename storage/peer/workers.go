package peer

import (
	"sync"
	"sync/atomic"
)

// maxIdleWorkers limits the number of idle goroutines that are kept for handling calls.
const maxIdleWorkers = 256

// workers is a pool of goroutines that handle calls. Reusing goroutines avoids growing a new stack for each call. The
// pool does not limit the number of concurrent calls, so its users must.
type workers struct {
	// work is an unbuffered channel that passes a call to an idle worker.
	work    chan *Incoming
	idle    atomic.Int32
	running sync.WaitGroup

	// mu guards the field below, and keeps the pool open while a call is being submitted. No other lock is taken while
	// mu is held.
	mu     sync.RWMutex
	closed bool
}

// do submits the call c to a worker goroutine, without blocking. A closed pool drops the call. That is safe, because
// the call's connection has ended by then.
func (w *workers) do(c *Incoming) {
	w.mu.RLock()
	defer w.mu.RUnlock()
	if w.closed {
		return
	}
	select {
	case w.work <- c:
	default:
		w.running.Go(func() { w.run(c) })
	}
}

func (w *workers) run(c *Incoming) {
	for ok := true; ok; {
		c.handle()
		// Invariant: w.idle counts the workers that are waiting for a call, or are about to wait.
		if w.idle.Add(1) > maxIdleWorkers {
			w.idle.Add(-1)
			return
		}
		c, ok = <-w.work
		w.idle.Add(-1)
	}
}

// close waits until all submitted calls are handled.
func (w *workers) close() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	close(w.work)
	w.running.Wait()
}
