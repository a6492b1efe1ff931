package group

import (
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"
)

// inputs holds the work that is queued for a group's event loop.
type inputs struct {
	proposals []*Proposal
	reads     []*read
	steps     []*raftpb.Message
	applied   []appliedNote
	// calls holds functions for the loop to run.
	calls []func()
}

func (in *inputs) reset() {
	clear(in.proposals)
	clear(in.reads)
	clear(in.steps)
	clear(in.applied)
	clear(in.calls)
	in.calls = in.calls[:0]
	in.proposals, in.reads = in.proposals[:0], in.reads[:0]
	in.steps, in.applied = in.steps[:0], in.applied[:0]
}

// appliedNote tells the group's raft loop that a batch of entries has been applied.
type appliedNote struct {
	// response acknowledges one of raft's requests to apply entries. If those entries are applied in several batches,
	// only the last batch's appliedNote has a response. In the others it is nil.
	response *raftpb.Message
	// epoch is the epoch in which this member proposed the entries that appliedNote.own counts.
	epoch uint64
	// own counts the batch's entries that this member was waiting for in its [inflightQueue]. Entries of an epoch that
	// has ended do not count, because the member no longer waits for them.
	own int
	// evaluated is the part of appliedNote.own that the evaluator must be told about. It leaves out the entries of
	// Submit and SpreadCommitIndex, and all but the last piece of a split entry.
	evaluated int
	// calls holds the onApplied callbacks of the batch's entries (see [Group.Submit]). The loop runs them, unless their
	// epoch has ended.
	calls []appliedCall
	// fence is the epoch of the batch's last fence, or 0 if the batch has none. A fence is the entry that starts a
	// sequencer's epoch. After a fence, the group drops entries of earlier epochs.
	fence uint64
	// completed is set only if the batch contains a fence. It is the ID of the last multi-group change that the group
	// had completed at that point.
	completed uint64
	// term is the raft term of the last entry in the applied batch.
	term uint64
}

type appliedCall struct {
	fn    func(index uint64)
	index uint64
}

// inbox passes inputs from other goroutines to the loop.
type inbox struct {
	wake chan struct{}
	// queued is the number of requests that await evaluation. It includes those that the group's loop has already taken
	// from the inbox.
	queued atomic.Int64
	// reading counts the reads that wait for raft to confirm the leadership, whether in the inbox or already taken by
	// the loop.
	reading atomic.Int64

	mu     sync.Mutex // guards the fields below. No other lock is taken while it is held
	box    inputs
	closed bool
	// awaitsAppend is set while the loop waits for a log append. The loop evaluates nothing during that wait, so new
	// requests need not wake it.
	awaitsAppend bool
}

func (in *inbox) signal() {
	select {
	case in.wake <- struct{}{}:
	default:
	}
}

// put adds inputs, and wakes the loop.
func (in *inbox) put(add func(*inputs) error) error { return in.enqueue(true, add) }

// enqueue adds inputs and wakes the loop. While the loop waits for a log append, only urgent inputs wake it.
func (in *inbox) enqueue(urgent bool, add func(*inputs) error) error {
	in.mu.Lock()
	if in.closed {
		in.mu.Unlock()
		return ErrStopped
	}
	err := add(&in.box)
	wakes := urgent || !in.awaitsAppend
	in.mu.Unlock()
	if err == nil && wakes {
		in.signal()
	}
	return err
}

// setAwaitsAppend records whether the group's loop is about to wait for a write to the raft log. During that wait, new
// requests need not wake the loop. The loop calls this method before it blocks.
func (in *inbox) setAwaitsAppend(awaitsAppend bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.awaitsAppend = awaitsAppend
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

// step queues a raft message, or drops it if the inbox is closed.
func (in *inbox) step(m *raftpb.Message) {
	_ = in.put(func(l *inputs) error { l.steps = append(l.steps, m); return nil })
}

func (in *inbox) apply(a appliedNote) error {
	// While the loop waits for a log append, wake it only if other work depends on the batch that was just applied:
	//   - After a fence, the sequencer can go on starting its epoch.
	//   - A caller is waiting for its callback.
	//   - A piece of a split entry (a.own > a.evaluated) has made room to propose the next piece.
	urgent := a.fence != 0 || len(a.calls) > 0 || a.own > a.evaluated
	return in.enqueue(urgent, func(l *inputs) error { l.applied = append(l.applied, a); return nil })
}

func (in *inbox) call(f func()) error {
	return in.put(func(l *inputs) error { l.calls = append(l.calls, f); return nil })
}

// take moves the pending inputs into box, which must be empty.
func (in *inbox) take(box *inputs) {
	in.mu.Lock()
	in.box, *box = *box, in.box
	in.awaitsAppend = false
	in.mu.Unlock()
}

// takeRaft is like take, but moves only the pending raft messages and read requests. REQUIRES: box is empty.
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
