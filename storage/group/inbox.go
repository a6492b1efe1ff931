package group

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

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
	in.proposals = in.proposals[:0]
	in.reads = in.reads[:0]
	in.steps = in.steps[:0]
	in.applied = in.applied[:0]
}

// appliedNote tells the group's raft loop that a batch of entries has been applied.
type appliedNote struct {
	// response acknowledges the applied entries to raft. If the entries of one raft message are applied in several
	// batches, response is set only for the last batch.
	response *raftpb.Message
	// epoch is the epoch of this member's own entries in the batch, or 0 if there are none.
	epoch uint64
	// own is the number of entries in the batch that this member proposed and was still waiting for.
	own int
	// evaluated counts how many of the applied entries came from the group's evaluator on this member. An entry that
	// was split into pieces is counted once, with its last piece.
	evaluated int
	// calls holds the callbacks that were waiting for these entries to be applied (see [Group.Submit]). The loop runs
	// the callbacks only if the epoch has not changed.
	calls []appliedCall
	// fence is the epoch of the batch's last fence, or 0.
	fence uint64
	// completed is the ID of the last multi-group change that this group applied before the fence. A new sequencer
	// needs it (see Observer.Fenced).
	completed uint64
	// term is the raft term of the last entry in the applied batch.
	term uint64
	// at is when the batch was applied. The loop may get the note much later.
	at time.Time
}

// needsLoop reports whether the note makes work for the loop: beginning an epoch, running callbacks, or proposing the
// next piece of a split entry.
func (a appliedNote) needsLoop() bool { return a.fence != 0 || len(a.calls) > 0 || a.own > a.evaluated }

type appliedCall struct {
	fn    func(index uint64)
	index uint64
}

// inbox passes inputs from other goroutines to the loop.
type inbox struct {
	wake chan struct{}
	// queued counts the requests that await evaluation, either in the inbox or in Group.queue.
	queued atomic.Int64
	// pendingReads counts the reads that await confirmation of leadership, either in the inbox or in the loop's
	// [readQueue].
	pendingReads atomic.Int64

	mu     sync.Mutex // guards the fields below. No other lock is taken while it is held
	box    inputs
	closed bool
	// awaitsAppend is set while the loop waits for a log append. New requests do not wake the loop during that time,
	// because their evaluation must wait for the append anyway.
	awaitsAppend bool
}

func (in *inbox) signal() {
	select {
	case in.wake <- struct{}{}:
	default:
	}
}

// add adds inputs without waking the loop. The caller must call Group.visit.
func (in *inbox) add(add func(*inputs) error) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.closed {
		return ErrStopped
	}
	return add(&in.box)
}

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

// setAwaitsAppend records whether the loop is about to wait for a log append.
func (in *inbox) setAwaitsAppend(awaitsAppend bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.awaitsAppend = awaitsAppend
}

// putRead queues a read, and wakes the loop. A reader must not visit, because its goroutine would recover from a panic of
// raft.
func (in *inbox) putRead(r *read) error {
	return in.enqueue(true, func(l *inputs) error {
		if in.pendingReads.Load() >= MaxPendingReads {
			return ErrTooManyRequests
		}
		in.pendingReads.Add(1)
		l.reads = append(l.reads, r)
		return nil
	})
}

// putStep queues a raft message without waking the loop, or drops it if the inbox is closed.
func (in *inbox) putStep(m *raftpb.Message) {
	_ = in.add(func(l *inputs) error { l.steps = append(l.steps, m); return nil })
}

// putApplied queues a note without waking the loop. It returns false if the note can wait for the end of a log append.
func (in *inbox) putApplied(a appliedNote) (isDue bool) {
	_ = in.add(func(l *inputs) error {
		l.applied = append(l.applied, a)
		isDue = a.needsLoop() || !in.awaitsAppend
		return nil
	})
	return isDue
}

func (in *inbox) call(f func()) error {
	return in.enqueue(true, func(l *inputs) error { l.calls = append(l.calls, f); return nil })
}

// takeRoutine is like take, but takes nothing and returns false if any input is for the loop alone.
func (in *inbox) takeRoutine(box *inputs) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if len(in.box.proposals) > 0 || len(in.box.calls) > 0 || slices.ContainsFunc(in.box.applied, appliedNote.needsLoop) {
		return false
	}
	in.box, *box = *box, in.box
	in.awaitsAppend = false
	return true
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
