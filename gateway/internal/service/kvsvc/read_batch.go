package kvsvc

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/internal/transport"
)

// maxReadDelay is how long a slow read may delay the other reads in its batch.
const maxReadDelay = time.Millisecond

// A batchReader answers batches of reads on a long-lived worker goroutine. A new goroutine for each batch would have to
// grow its stack first, which takes as long as a read itself.
type batchReader struct {
	// work passes a batch to the worker goroutine. A send succeeds only if the worker is idle.
	work chan *readBatch
	// hasWorker is set once the worker goroutine exists.
	hasWorker atomic.Bool
	stopping  <-chan struct{}
}

// start hands the batch to another goroutine, without blocking.
func (r *batchReader) start(b *readBatch) {
	select {
	case r.work <- b:
	default:
		go r.run(b)
	}
}

func (r *batchReader) run(b *readBatch) {
	b.answer()
	if r.hasWorker.Swap(true) {
		return
	}
	for {
		select {
		case b = <-r.work:
			b.answer()
		case <-r.stopping:
			return
		}
	}
}

// A readBatch is a list of single-key reads that one goroutine answers in order. If this takes longer than
// maxReadDelay, a new goroutine takes over the remaining reads, so that one slow read does not hold them up.
type readBatch struct {
	reads []*asyncCall
	next  atomic.Int64

	// mu guards handoff.
	mu sync.Mutex
	// handoff collects the calls to wake. When this batch frees a seat, a queued call gets the seat and is added here.
	handoff admission.Handoff
}

func (b *readBatch) answer() {
	var answers transport.Answers
	var takenOver atomic.Bool // set once another goroutine has taken over the remaining reads
	if b.next.Load() < int64(len(b.reads))-1 {
		defer time.AfterFunc(maxReadDelay, func() {
			takenOver.Store(true)
			b.takeOver()
		}).Stop()
	}
	for !takenOver.Load() {
		i := b.next.Add(1) - 1
		if i >= int64(len(b.reads)) {
			break
		}
		c := b.reads[i]
		resp, err := c.handle()
		took := c.server.Clock.Since(c.Began)
		b.mu.Lock()
		c.answer(&answers, &b.handoff, took, resp, err)
		b.mu.Unlock()
	}
	answers.Send()
	b.notify()
}

// notify wakes the calls that were waiting for the seats that this batch has freed.
func (b *readBatch) notify() {
	b.mu.Lock()
	handoff := b.handoff
	b.handoff = admission.Handoff{}
	b.mu.Unlock()
	handoff.Notify()
}

// takeOver continues a batch whose goroutine is taking too long. It sends the answers that are ready, and then runs the
// reads that have not started yet.
func (b *readBatch) takeOver() {
	for _, c := range b.reads[:min(b.next.Load(), int64(len(b.reads)))] {
		c.call.Flush()
	}
	b.notify()
	b.answer()
}
