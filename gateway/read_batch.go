package gateway

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/gateway/transport"
)

// readDelayLimit is for how long reads wait for one before them: as a rule one takes some
// microseconds, but it may need the disk.
const readDelayLimit = time.Millisecond

// readBatch are reads of one key that have come together. A goroutine answers them one after
// the other. When one keeps it for long, what was answered is sent, and another goroutine goes
// on with the rest.
type readBatch struct {
	reads []*asyncCall
	next  atomic.Int64

	// mu guards handoff: those who were given the seats of reads that were answered.
	mu      sync.Mutex
	handoff admission.Handoff
}

func (b *readBatch) answer() {
	var answers transport.Answers
	var relieved atomic.Bool // Another goroutine has the rest.
	if b.next.Load() < int64(len(b.reads))-1 {
		defer time.AfterFunc(readDelayLimit, func() {
			relieved.Store(true)
			b.relieve()
		}).Stop()
	}
	for !relieved.Load() {
		i := b.next.Add(1) - 1
		if i >= int64(len(b.reads)) {
			break
		}
		c := b.reads[i]
		resp, err := c.handle()
		took := c.server.clock.Since(c.began)
		b.mu.Lock()
		c.answer(&answers, &b.handoff, took, resp, err)
		b.mu.Unlock()
	}
	answers.Send()
	b.notify()
}

// notify tells those who were given seats.
func (b *readBatch) notify() {
	b.mu.Lock()
	handoff := b.handoff
	b.handoff = admission.Handoff{}
	b.mu.Unlock()
	handoff.Notify()
}

// relieve is called when the reads take long.
func (b *readBatch) relieve() {
	for _, c := range b.reads[:min(b.next.Load(), int64(len(b.reads)))] {
		c.call.Flush()
	}
	b.notify()
	b.answer()
}
