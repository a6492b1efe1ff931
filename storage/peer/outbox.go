package peer

import (
	"slices"
	"sync"
	"sync/atomic"
)

// outbox is the send queue of one stream.
type outbox struct {
	// maxMessages and maxBytes limit the queue. See hasRoomLocked for the exceptions.
	maxMessages, maxBytes int
	// wake wakes the idle writer goroutine. The channel has a buffer of one.
	wake chan struct{}

	// These counters hold the queue's size in bytes and in messages. They are written under mu.
	bytes, messages atomic.Int64

	// mu guards the fields below. It also guards pendingCall.sent and pendingCall.withdrawn of the queued calls. No
	// other lock is taken while mu is held.
	mu sync.Mutex
	// queue[head:] holds the queued records.
	queue []record
	head  int
	// numPushed and numTaken count the records that have ever entered and left the queue.
	numPushed, numTaken uint64
	// nextNotice is the next [Transport.Notify] payload to send. A newer payload replaces it, unless noticePinned is
	// set.
	nextNotice notice
	// newerNotice holds the latest payload that arrived while noticePinned was set. It is next in line after
	// nextNotice.
	newerNotice notice
	// noticePinned keeps newer payloads from replacing nextNotice. It is set when a batch of messages is sent while
	// nextNotice is still waiting. A notice must wait for all messages queued before it, so each replacement extends
	// the wait. Without this flag, a busy connection might never send a notice.
	noticePinned bool
	// isUrgent is set if something must be sent at once.
	isUrgent bool
	// isIdle is set while the writer waits. The goroutine that clears it wakes the writer.
	isIdle bool
	// numHolds counts the goroutines that are about to add more records (see outbox.hold).
	numHolds int
	closed   bool
}

// notice is an unsent payload of [Transport.Notify].
type notice struct {
	payload []byte
	// after is the value of outbox.numPushed when this notice was queued. The notice is ready to send once that many
	// records have left the queue.
	after uint64
	valid bool
}

func newOutbox(maxMessages, maxBytes int) *outbox {
	return &outbox{maxMessages: maxMessages, maxBytes: maxBytes, wake: make(chan struct{}, 1)}
}

// push queues r, or returns errFull or errClosed. If lazy is set, r waits for the next urgent record or flush.
func (o *outbox) push(r record, lazy bool) error {
	size := int64(r.size())
	o.mu.Lock()
	if o.closed {
		o.mu.Unlock()
		return errClosed
	}
	if !o.hasRoomLocked(&r, size) {
		o.mu.Unlock()
		return errFull
	}
	o.pushLocked(r, size)
	o.unlockAndSend(!lazy)
	return nil
}

// pushAll queues as many records as fit, in order, and returns their number. If some are not
// queued, it returns errFull or errClosed.
func (o *outbox) pushAll(rs []record) (queued int, err error) {
	o.mu.Lock()
	if o.closed {
		o.mu.Unlock()
		return 0, errClosed
	}
	for ; queued < len(rs); queued++ {
		size := int64(rs[queued].size())
		if !o.hasRoomLocked(&rs[queued], size) {
			err = errFull
			break
		}
		o.pushLocked(rs[queued], size)
	}
	if queued == 0 {
		o.mu.Unlock()
		return 0, err
	}
	o.unlockAndSend(true)
	return queued, err
}

func (o *outbox) hasRoomLocked(r *record, size int64) bool {
	n := o.messages.Load()
	// The limits have three exceptions. An empty queue accepts a message of any size. Cancellations are exempt from
	// both limits. Error replies are exempt from the byte limit. Cancellations and error replies are rare and small.
	if n == 0 || r.kind == recordCancel {
		return true
	}
	return n < int64(o.maxMessages) && (r.kind == recordFailure || o.bytes.Load()+size <= int64(o.maxBytes))
}

func (o *outbox) pushLocked(r record, size int64) {
	if len(o.queue) == cap(o.queue) && o.head > len(o.queue)/2 {
		// Most of the array holds records that were already dequeued. Reuse that space instead of growing the array.
		o.queue, o.head = slices.Delete(o.queue, 0, o.head), 0
	}
	o.queue = append(o.queue, r)
	o.numPushed++
	o.messages.Add(1)
	o.bytes.Add(size)
}

// unlockAndSend releases mu, and wakes the writer if anything is urgent and not held.
func (o *outbox) unlockAndSend(isUrgent bool) {
	o.isUrgent = o.isUrgent || isUrgent
	if !o.isUrgent || o.numHolds > 0 {
		o.mu.Unlock()
		return
	}
	o.unlockAndWake()
}

// unlockAndWake releases mu and wakes the writer goroutine.
func (o *outbox) unlockAndWake() {
	wasIdle := o.isIdle
	o.isIdle = false
	o.mu.Unlock()
	if wasIdle {
		o.wake <- struct{}{}
	}
}

// flush sends the lazy records.
func (o *outbox) flush() {
	o.mu.Lock()
	o.unlockAndSend(o.head < len(o.queue))
}

// hold lets even urgent records wait until release is called. The caller must not block in between.
func (o *outbox) hold() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.numHolds++
}

// release ends a hold. It sends the urgent records even if other holds remain, because those may overlap without end.
func (o *outbox) release() {
	o.mu.Lock()
	o.numHolds--
	if !o.isUrgent {
		o.mu.Unlock()
		return
	}
	o.unlockAndWake()
}

// hasUrgent reports whether a frame is about to be sent.
func (o *outbox) hasUrgent() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.isUrgent
}

// notify schedules payload to be sent after all messages that are now queued. An earlier payload that is unsent may be
// dropped, because only the latest payload matters.
func (o *outbox) notify(payload []byte) error {
	o.mu.Lock()
	if o.closed {
		o.mu.Unlock()
		return errClosed
	}
	n := notice{payload, o.numPushed, true}
	if o.nextNotice.valid && o.noticePinned {
		o.newerNotice = n
	} else {
		o.nextNotice = n
	}
	o.unlockAndSend(true)
	return nil
}

// withdraw makes the writer goroutine skip a call. It returns false if the writer has already taken the call.
func (o *outbox) withdraw(c *pendingCall) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if c.sent {
		return false
	}
	c.withdrawn = true
	return true
}

// wait blocks until it is time to send the contents of the outbox. It returns false if the outbox is closed.
func (o *outbox) wait() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for !o.closed && !o.isUrgent {
		o.isIdle = true
		o.mu.Unlock()
		<-o.wake
		o.mu.Lock()
	}
	return !o.closed
}

// take dequeues as many items as fit in one gRPC message, and appends them to batch. It might find no items.
func (o *outbox) take(batch []record) []record {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return batch
	}
	var bytes, count int64
	for ; o.head < len(o.queue); o.head++ {
		r := &o.queue[o.head]
		size := int64(r.size())
		if len(batch) > 0 && bytes+size > maxFrameBytes {
			break
		}
		bytes += size
		count++
		if c := r.call; c != nil {
			r.call = nil
			if c.withdrawn {
				*r = record{}
				continue
			}
			c.sent = true
		}
		batch = append(batch, *r)
		*r = record{}
	}
	o.numTaken += uint64(count)
	o.messages.Add(-count)
	o.bytes.Add(-bytes)
	if n, ok := o.takeNoticeLocked(); ok {
		batch = append(batch, record{kind: recordNotice, payload: n})
	}
	if o.head == len(o.queue) {
		// Nothing is left to send, so reset the queue and let the writer sleep.
		o.queue = o.queue[:0]
		o.head = 0
		o.isUrgent = false
	}
	return batch
}

// takeNoticeLocked removes and returns a [Transport.Notify] payload that is ready to send, if any. A payload is ready
// once all messages ahead of it have left the queue. If two are ready, the older one is dropped.
func (o *outbox) takeNoticeLocked() ([]byte, bool) {
	switch {
	case o.newerNotice.valid && o.newerNotice.after <= o.numTaken:
		n := o.newerNotice.payload
		o.nextNotice = notice{}
		o.newerNotice = notice{}
		o.noticePinned = false
		return n, true
	case o.nextNotice.valid && o.nextNotice.after <= o.numTaken:
		n := o.nextNotice.payload
		o.nextNotice = o.newerNotice
		o.newerNotice = notice{}
		o.noticePinned = false
		return n, true
	default:
		o.noticePinned = o.nextNotice.valid
		return nil, false
	}
}

// close stops the writer goroutine. It returns the number of unsent raft messages, and the newest unsent notice.
func (o *outbox) close() (lost int, unsent notice) {
	o.mu.Lock()
	if o.closed {
		o.mu.Unlock()
		return 0, notice{}
	}
	o.closed = true
	for i := range o.queue[o.head:] {
		if o.queue[o.head+i].kind == recordRaft {
			lost++
		}
	}
	unsent = o.nextNotice
	if o.newerNotice.valid {
		unsent = o.newerNotice
	}
	o.queue = nil
	o.head = 0
	o.nextNotice = notice{}
	o.newerNotice = notice{}
	o.messages.Store(0)
	o.bytes.Store(0)
	o.unlockAndWake()
	return lost, unsent
}
