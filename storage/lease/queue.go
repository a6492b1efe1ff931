package lease

import "time"

// The primary lessor keeps two priority queues of leases.
const (
	byExpiry     = iota // leases to revoke
	byCheckpoint        // leases to checkpoint
	numQueues
)

// queue is a min-heap of leases, ordered by due time and then by ID. It avoids container/heap, whose interface calls
// would slow down every renewal.
type queue struct {
	kind  int
	items []*lease
}

func (q *queue) less(a, b *lease) bool {
	if a.due[q.kind] != b.due[q.kind] {
		return a.due[q.kind] < b.due[q.kind]
	}
	return a.id < b.id
}

// first returns the lease at the head of the queue, and its deadline. An empty queue yields nil and the maximum
// duration.
func (q *queue) first() (*lease, time.Duration) {
	if len(q.items) == 0 {
		return nil, forever
	}
	return q.items[0], q.items[0].due[q.kind]
}

// set schedules l for the given time, adding it to the queue if necessary.
func (q *queue) set(l *lease, at time.Duration) {
	l.due[q.kind] = at
	if l.pos[q.kind] < 0 {
		l.pos[q.kind] = int32(len(q.items))
		q.items = append(q.items, l)
	}
	q.fix(int(l.pos[q.kind]))
}

// remove removes l if it is in the queue.
func (q *queue) remove(l *lease) {
	i := int(l.pos[q.kind])
	if i < 0 {
		return
	}
	end := len(q.items) - 1
	q.place(i, q.items[end])
	q.items[end] = nil
	q.items = q.items[:end]
	l.pos[q.kind] = -1
	if i < end {
		q.fix(i)
	}
}

func (q *queue) place(i int, l *lease) {
	q.items[i] = l
	l.pos[q.kind] = int32(i)
}

// fix restores the heap order after the lease at index i has changed.
func (q *queue) fix(i int) {
	l := q.items[i]
	for i > 0 {
		parent := (i - 1) / 2
		if !q.less(l, q.items[parent]) {
			break
		}
		q.place(i, q.items[parent])
		i = parent
	}
	for {
		child := 2*i + 1
		if child >= len(q.items) {
			break
		}
		if right := child + 1; right < len(q.items) && q.less(q.items[right], q.items[child]) {
			child = right
		}
		if !q.less(q.items[child], l) {
			break
		}
		q.place(i, q.items[child])
		i = child
	}
	q.place(i, l)
}
