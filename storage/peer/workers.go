package peer

import (
	"sync"
	"sync/atomic"
)

// workers is a pool of goroutines that handle calls. Goroutines are reused so that each call does not have to
// grow a new stack. The pool has no size limit, because its users limit the number of concurrent calls.
type workers struct {
	// work is an unbuffered channel that passes a call to an idle worker.
	work    chan *Incoming
	maxIdle int32
	idle    atomic.Int32
	running sync.WaitGroup

	// mu guards workers.closed. [workers.do] holds the read lock while it submits a call, so that the pool cannot close
	// meanwhile. No other lock is taken while mu is held.
	mu     sync.RWMutex
	closed bool
}

func newWorkers(maxIdle int) *workers {
	return &workers{work: make(chan *Incoming), maxIdle: int32(maxIdle)}
}

// do runs c on a worker, and does not block. If the pool is closed, do drops c, because c's connection has already
// ended.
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
		if w.idle.Add(1) > w.maxIdle {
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
