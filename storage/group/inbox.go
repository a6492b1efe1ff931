package group

import (
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"
)

// inputs is what can arrive for the loop.
type inputs struct {
	proposals []*Proposal
	reads     []*read
	steps     []*raftpb.Message
	applied   []appliedNote
	// calls are run by the loop.
	calls []func()
}

func (l *inputs) reset() {
	clear(l.proposals)
	clear(l.reads)
	clear(l.steps)
	clear(l.applied)
	clear(l.calls)
	l.calls = l.calls[:0]
	l.proposals, l.reads = l.proposals[:0], l.reads[:0]
	l.steps, l.applied = l.steps[:0], l.applied[:0]
}

// appliedNote tells the loop of one applied raft message.
type appliedNote struct {
	// response is for raft; nil if there is none.
	response *raftpb.Message
	// own counts the entries that were in flight here, evaluated those of them
	// that the evaluator has made, in the epoch of epoch; calls are due for them.
	epoch          uint64
	own, evaluated int
	calls          []appliedCall
	// fence is the last epoch that the group was fenced with by it, 0 for none, and
	// completed the id of the last decision that the group has completed.
	fence, completed uint64
	// term is that of the last entry.
	term uint64
}

type appliedCall struct {
	fn    func(index uint64)
	index uint64
}

// inbox is where the other goroutines leave things for the loop.
type inbox struct {
	wake chan struct{}
	// queued and reading count the requests that wait for their evaluation and
	// the reads that wait for their confirmation, here or in the loop.
	queued, reading atomic.Int64

	mu     sync.Mutex // guards the fields below; nothing is taken after it
	box    inputs
	closed bool
	// appends says that the loop waits for an append, of which an input will tell, and evaluates
	// nothing before: what is for evaluation need not wake it.
	appends bool
}

func (in *inbox) signal() {
	select {
	case in.wake <- struct{}{}:
	default:
	}
}

// put adds inputs, and wakes the loop.
func (in *inbox) put(add func(*inputs) error) error { return in.leave(true, add) }

// leave is put, but that inputs which are not urgent do not wake a loop that waits for an append.
func (in *inbox) leave(urgent bool, add func(*inputs) error) error {
	in.mu.Lock()
	if in.closed {
		in.mu.Unlock()
		return ErrStopped
	}
	err := add(&in.box)
	wakes := urgent || !in.appends
	in.mu.Unlock()
	if err == nil && wakes {
		in.signal()
	}
	return err
}

// rest is called by the loop before it waits, and says whether that is for an append.
func (in *inbox) rest(appends bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.appends = appends
}

func (in *inbox) read(r *read) error {
	return in.put(func(l *inputs) error {
		if in.reading.Load() >= maxQueued {
			return ErrTooManyRequests
		}
		in.reading.Add(1)
		l.reads = append(l.reads, r)
		return nil
	})
}

// step takes a raft message. One that comes after the end is dropped.
func (in *inbox) step(m *raftpb.Message) {
	_ = in.put(func(l *inputs) error { l.steps = append(l.steps, m); return nil })
}

func (in *inbox) apply(a appliedNote) error {
	// Evaluation has to know it before it goes on. What else there may be is waited for.
	urgent := a.fence != 0 || len(a.calls) > 0 || a.own > a.evaluated
	return in.leave(urgent, func(l *inputs) error { l.applied = append(l.applied, a); return nil })
}

func (in *inbox) call(f func()) error {
	return in.put(func(l *inputs) error { l.calls = append(l.calls, f); return nil })
}

// take swaps what has arrived for the emptied box.
func (in *inbox) take(box *inputs) {
	in.mu.Lock()
	in.box, *box = *box, in.box
	in.appends = false
	in.mu.Unlock()
}

// takeRaft takes what has arrived for raft alone: messages and questions whether this
// replica leads. box is empty.
func (in *inbox) takeRaft(box *inputs) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.box.steps, box.steps = box.steps, in.box.steps
	in.box.reads, box.reads = box.reads, in.box.reads
}

func (in *inbox) close() inputs {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.closed = true
	box := in.box
	in.box = inputs{}
	return box
}
