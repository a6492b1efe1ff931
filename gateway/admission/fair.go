package admission

import (
	"math/bits"
	"time"

	"k8s.io/apiserver/pkg/util/shufflesharding"
)

const (
	// numQueues is the number of queues over which waiting requests are spread. Some of kube-apiserver's priority
	// levels use the same number.
	numQueues = 64
	// handSize is the number of queues that one flow may use, as in kube-apiserver. The chance that two flows get
	// the same set of queues is one in several billion.
	handSize = 8
	// queueLength bounds the requests in one queue. So one flow may have up to handSize*queueLength waiting
	// requests.
	queueLength = 128
	// initialDurationEstimate is the assumed duration of a request before any has been measured.
	initialDurationEstimate = time.Millisecond
	// maxDurationEstimate caps the estimated duration of a request. The estimate is an average over recent requests, so
	// without the cap one server stall would distort the order in which queues are served.
	maxDurationEstimate = 20 * time.Millisecond
	// chargePerSeat is the amount of virtual time that fairQueues.load counts as one seat. With a much smaller value,
	// wide lists would pile up in a few queues. With a much larger one, narrow requests would wait behind wide lists.
	chargePerSeat = 250 * time.Millisecond
)

var dealer = func() *shufflesharding.Dealer {
	d, err := shufflesharding.NewDealer(numQueues, handSize)
	if err != nil {
		panic(err) // NewDealer fails only if the constants above are invalid.
	}
	return d
}()

// waiter is a request in a queue.
type waiter struct {
	next, prev *waiter
	queue      *queue // nil after the request has left its queue
	seats      int64
	bytes      int64
	ticket     *Ticket
	charge     queueCharge
	// seq numbers the requests in order of arrival. It breaks ties between queues.
	seq uint64
}

// queue is a FIFO list of waiting requests.
type queue struct {
	first, last *waiter
	length      int
	// waitingSeats is the number of seats that the waiting requests need.
	waitingSeats int64
	// waitingBytes is the size of the waiting requests.
	waitingBytes int64
	// number is the queue's index in fairQueues.all.
	number int
	// start is the queue's virtual start time. It grows by seats * duration for each request served from this queue.
	// The queue with the earliest time is served next.
	start time.Duration
	// executing is the number of running requests that came from this queue.
	executing int64
	// seats is the number of seats held by this queue's running requests.
	seats int64
}

// fairQueues decides which waiting request runs next. It is guarded by gate.mu.
//
// Each queue is charged for the requests that it runs, and the queue with the lowest total goes next. A request costs
// its seats multiplied by its duration. The cost is estimated when the request starts, and corrected when it finishes.
// This is start-time fair queueing (Goyal, Vin and Cheng, SIGCOMM 1996, section 2).
//
// k8s.io/apiserver has similar queues, but they are too slow to use here: they take 25 µs of CPU per waiting request.
type fairQueues struct {
	all [numQueues]queue
	// busy is a bit mask of the queues that are not empty.
	busy uint64
	// virtualTime is the current virtual time, taken from the queue that was served last. An idle queue jumps forward
	// to this time when it gets a request, so it cannot save up credit.
	virtualTime time.Duration
	// maxVirtualTime is the highest virtual time that any queue has reached.
	maxVirtualTime time.Duration
	// durationEstimate is a moving average of how long a request holds its seats.
	durationEstimate time.Duration
	arrivals         uint64
}

// queueCharge records the estimated cost that was charged to a queue for one request.
type queueCharge struct {
	queue   *queue // nil if the request was admitted without queueing
	charged time.Duration
	began   time.Time
}

// push appends w to the least loaded of the queues that its flow may use. It skips the queues that are full, or that
// are not empty and would exceed maxBytes. It returns false if none is left.
func (f *fairQueues) push(w *waiter, a *arrival, maxBytes int64) bool {
	var q *queue
	var least int64
	// Shuffle sharding assigns a few queues to each flow.
	variant := a.variant
	dealer.Deal(a.flow, func(i int) {
		i, variant = i^int(variant&1), variant>>1
		other := &f.all[i]
		other.number = i
		if other.length >= queueLength || (other.length > 0 && other.waitingBytes+a.bytes > maxBytes) {
			return
		}
		if load := f.load(other); q == nil || load < least || (load == least && other.start < q.start) {
			q = other
			least = load
		}
	})
	if q == nil {
		return false
	}
	if q.length == 0 {
		f.busy |= 1 << q.number
		q.start = max(q.start, f.virtualTime)
	}
	f.arrivals++
	w.seq = f.arrivals
	w.queue = q
	w.prev = q.last
	w.next = nil
	if q.last != nil {
		q.last.next = w
	} else {
		q.first = w
	}
	q.last = w
	q.length++
	w.bytes = a.bytes
	q.waitingBytes += w.bytes
	q.waitingSeats += w.seats
	return true
}

// load estimates the work that would delay a new request in q, in seats.
//
// A queue's length is a poor measure. A queue that was charged for a slow, wide list can be empty and still have to
// wait many seconds for its turn. Running requests count too, because most of their cost is charged when they finish.
func (f *fairQueues) load(q *queue) int64 {
	return q.waitingSeats + q.seats + int64(max(q.start-f.virtualTime, 0)/chargePerSeat)
}

// first returns the waiting request that should run next, or nil if there is none. It does not remove the request.
func (f *fairQueues) first() *waiter {
	var first *waiter
	for busyMask := f.busy; busyMask != 0; busyMask &= busyMask - 1 {
		w := f.all[bits.TrailingZeros64(busyMask)].first
		if first == nil || w.queue.start < first.queue.start ||
			(w.queue.start == first.queue.start && w.seq < first.seq) {
			first = w
		}
	}
	return first
}

// dispatch removes w from its queue, and charges the queue for w's estimated cost.
func (f *fairQueues) dispatch(w *waiter, at time.Time) {
	q := w.queue
	f.virtualTime = max(f.virtualTime, q.start)
	f.remove(w)
	w.charge = queueCharge{queue: q, charged: time.Duration(w.seats) * min(f.durationEstimate, maxDurationEstimate), began: at}
	q.executing++
	q.seats += w.seats
	f.charge(q, w.charge.charged)
	if f.busy == 0 {
		// No request is waiting. Advance the virtual time, so that past usage no longer counts against any queue.
		f.virtualTime = f.maxVirtualTime
	}
}

func (f *fairQueues) charge(q *queue, d time.Duration) {
	q.start += d
	f.maxVirtualTime = max(f.maxVirtualTime, q.start)
}

// remove takes w out of its queue.
func (f *fairQueues) remove(w *waiter) {
	q := w.queue
	if w.prev != nil {
		w.prev.next = w.next
	} else {
		q.first = w.next
	}
	if w.next != nil {
		w.next.prev = w.prev
	} else {
		q.last = w.prev
	}
	w.queue = nil
	w.next = nil
	w.prev = nil
	q.waitingBytes -= w.bytes
	q.waitingSeats -= w.seats
	if q.length--; q.length == 0 {
		f.busy &^= 1 << q.number
	}
}

// settle replaces the estimated charge for a finished request with its actual cost.
func (f *fairQueues) settle(t queueCharge, seats int64, now time.Time) {
	const weight = 16 // The newest duration counts for 1/16 of f.durationEstimate.
	elapsed := now.Sub(t.began)
	t.queue.executing--
	t.queue.seats -= seats
	f.charge(t.queue, time.Duration(seats)*elapsed-t.charged)
	f.durationEstimate += (elapsed - f.durationEstimate) / weight
}
