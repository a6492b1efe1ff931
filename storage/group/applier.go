package group

import (
	"errors"
	"fmt"
	"math/bits"
	"sync"
	"sync/atomic"
	"weak"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/pkg/tracing"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// applier applies committed entries on a separate goroutine, so that a slow disk does not block raft. A sole voter may
// bypass the goroutine with [applier.applyNow].
type applier struct {
	g        *Group
	inflight inflightQueue
	// index is the index of the last applied entry.
	index atomic.Uint64
	// applyMu is held while entries are applied. It guards conf, entries, scratch and failed. Acquire it before mu.
	applyMu sync.Mutex
	// conf is the configuration as of the last applied entry. While a snapshot waits to be restored, raft may have a
	// newer configuration.
	conf *raftpb.ConfState
	// entries lists the log entries applied in the current batch, without the stale and duplicate ones. The slice is
	// reused for each batch.
	entries []appliedEntry
	// scratch is the memory into which entries are decompressed. It is weak, so that a burst leaves nothing behind.
	scratch weak.Pointer[[]byte]
	// failed is set once a task has failed. No later task may run.
	failed bool

	mu      sync.Mutex // guards the fields below. No other lock is taken while it is held
	queue   []task
	closed  bool
	wake    chan struct{}
	stopped chan struct{}
}

// task holds committed entries to apply, or a snapshot to restore.
type task struct {
	m        *raftpb.Message
	snapshot *Incoming
}

// appliedEntry identifies a log entry whose effects were applied to the state.
type appliedEntry struct{ epoch, number, piece, index uint64 }

func (a *applier) init(g *Group) {
	a.g = g
	a.conf = g.conf
	a.index.Store(g.cfg.Store.Applied().Index)
	a.wake = make(chan struct{}, 1)
	a.stopped = make(chan struct{})
}

func (a *applier) signal() {
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

func (a *applier) submit(t task) {
	a.mu.Lock()
	a.queue = append(a.queue, t)
	a.mu.Unlock()
	a.signal()
}

func (a *applier) close() {
	a.mu.Lock()
	a.closed = true
	a.mu.Unlock()
	a.signal()
	<-a.stopped
}

func (a *applier) run() {
	defer close(a.stopped)
	var work []task
	for range a.wake {
		var closed bool
		if work, closed = a.applyQueued(work); closed {
			return
		}
	}
}

// applyQueued runs the queued tasks. It swaps the queue with spare, and returns the old queue for reuse.
func (a *applier) applyQueued(spare []task) (work []task, closed bool) {
	a.applyMu.Lock()
	defer a.applyMu.Unlock()
	a.mu.Lock()
	work, a.queue = a.queue, spare[:0]
	closed = a.closed
	a.mu.Unlock()
	for _, t := range work {
		a.doLocked(t)
	}
	clear(work)
	return work, closed
}

// maxInlineBytes is the size of the largest entry that may be applied on the goroutine of the group's loop.
const maxInlineBytes = 256 << 10

// applyNow tries to apply the committed entries in m on the loop's goroutine, and reports whether it did. It declines
// if the applier has unfinished tasks.
func (a *applier) applyNow(m *raftpb.Message) bool {
	for _, e := range m.GetEntries() {
		// Decline large entries, because they would stall the loop. Decline configuration changes, because applying one
		// waits for the loop, and the loop cannot wait for itself.
		if e.GetType() != raftpb.EntryNormal || isEnd(e.GetData()) || entryLength(e.GetData()) > maxInlineBytes {
			return false
		}
	}
	if !a.applyMu.TryLock() {
		return false
	}
	defer a.applyMu.Unlock()
	a.mu.Lock()
	waiting := len(a.queue) > 0
	a.mu.Unlock()
	if waiting {
		return false
	}
	a.doLocked(task{m: m})
	return true
}

// doLocked runs one task, unless an earlier one has failed.
func (a *applier) doLocked(t task) {
	if a.failed {
		return
	}
	// Assume failure until a.do returns, because a disk error makes a.do exit the goroutine with runtime.Goexit.
	a.failed = true
	err := a.do(t)
	if a.failed = err != nil; a.failed && !errors.Is(err, ErrStopped) {
		a.g.cfg.Fatal(fmt.Errorf("group: cannot apply raft entries or a snapshot: %w", err))
	}
}

// do runs one task: it restores a snapshot or applies committed entries.
func (a *applier) do(t task) error {
	if t.snapshot != nil {
		return a.restore(t.m, t.snapshot)
	}
	for entries := t.m.GetEntries(); len(entries) > 0; {
		n, err := a.applyBatch(entries, t.m.GetResponses()[0])
		if err != nil {
			return err
		}
		entries = entries[n:]
	}
	return nil
}

// maxBatchBytes limits the size of one write to the state, unless it has only one entry. Pebble reuses the memory of
// batches up to 1 MiB, and an entry's rows are somewhat larger than the entry.
const maxBatchBytes = 768 << 10

// applyBatch applies as many entries as fit in one batch, answers their requests, and returns how many it applied. If
// it has applied all the entries, it acknowledges them by sending the response message to raft.
func (a *applier) applyBatch(entries []*raftpb.Entry, response *raftpb.Message) (n int, err error) {
	if first, before := entries[0].GetIndex(), a.index.Load(); first != before+1 {
		return 0, fmt.Errorf("entry %d is out of order: the last applied entry is %d", first, before)
	}
	batch := a.g.cfg.Store.NewBatch()
	a.entries = a.entries[:0]
	var note appliedNote
	for n < len(entries) && (n == 0 || !a.needsNewBatch(batch, entries[n].GetData())) {
		if err := a.add(batch, entries[n], &note); err != nil {
			batch.Drop()
			return 0, err
		}
		n++
	}
	last := entries[n-1]
	note.term = last.GetTerm()
	if n == len(entries) {
		note.response = response
	}
	if err := batch.SetClosed(a.g.cfg.Line.Closed()); err != nil {
		return 0, err
	}
	began := a.g.cfg.Clock.Now()
	out, err := batch.Commit()
	if err != nil {
		return 0, err
	}
	if invariants.Enabled {
		batch.AssertCommitted()
	}
	note.at = a.g.cfg.Clock.Now()
	if a.g.cfg.ApplySeconds != nil {
		a.g.cfg.ApplySeconds.Observe(note.at.Sub(began).Seconds())
	}
	a.index.Store(last.GetIndex())
	a.g.cfg.Log.setApplied(last.GetIndex())
	// Call the observer before Line.Applied, which wakes the goroutines that are waiting for this index.
	a.g.cfg.Observer.Applied(last.GetIndex(), &out)
	a.g.cfg.Line.Applied(a.g.cfg.ID, a.g.cfg.Store.Applied(), &out)
	// Report compactions after Line.Applied. Otherwise a read could see a compaction, but miss an earlier write.
	for _, rev := range out.Compactions {
		a.g.cfg.Observer.Compacted(rev)
	}
	var deferred []*Proposal
	// Answer the requests only after the entries' effects are readable, so that a client can always read its own
	// writes. Requests that wrote nothing also wait, because their evaluation may have seen these effects. The client's
	// next read must not see older data.
	for _, e := range a.entries {
		f, isOwn := a.inflight.take(e.epoch, e.number, e.piece)
		if !isOwn {
			continue
		}
		for _, p := range f.waiting {
			p.trace.MarkAt(tracing.Committed, began)
			p.trace.Mark(tracing.Applied)
		}
		note.epoch = e.epoch
		a.recordOwn(&note, f, e.index)
		deferred = finishNow(deferred, f.waiting)
	}
	a.report(note)
	if out.ConfChanged {
		a.g.cfg.Observer.Configured()
	}
	notify(deferred) // Call the proposals' listeners last, so that the group's loop can continue while they run.
	if a.g.cfg.OnApplied != nil {
		a.g.cfg.OnApplied()
	}
	return n, nil
}

// report tells raft and the loop what has been applied.
func (a *applier) report(note appliedNote) {
	if a.g.inbox.putApplied(note) {
		a.g.visit()
	}
}

// recordOwn records in note and in the metrics that an entry of this member was applied at the given index.
func (a *applier) recordOwn(note *appliedNote, f inflightEntry, index uint64) {
	a.g.counts.committed.Add(int64(len(f.waiting)))
	note.own++
	if f.evaluated {
		note.evaluated++
	}
	if f.applied != nil {
		note.calls = append(note.calls, appliedCall{f.applied, index})
	}
}

// needsNewBatch reports whether the entry with the given data must be left for the next batch.
func (a *applier) needsNewBatch(batch *mvcc.Batch, data []byte) bool {
	length := entryLength(data)
	if batch.Len()+length > maxBatchBytes {
		return true
	}
	// A very large entry needs a batch of its own, and Line.Applied requires a fence to be the first entry of a batch.
	return isEnd(data) || a.g.cfg.Store.IsLong(length) || isFence(data)
}

// scratchFor returns memory into which data can be decompressed, or nil. It is valid until the next call.
func (a *applier) scratchFor(data []byte) []byte {
	length := entryLength(data)
	if !isCompressed(data) || length > maxScratch {
		return nil
	}
	b := a.scratch.Value()
	if b == nil || len(*b) < length {
		b = new(make([]byte, 1<<bits.Len(uint(length))))
		a.scratch = weak.Make(b)
	}
	return *b
}

// add adds a raft entry to the batch.
func (a *applier) add(batch *mvcc.Batch, re *raftpb.Entry, note *appliedNote) error {
	index := re.GetIndex()
	term := re.GetTerm()
	if re.GetType() != raftpb.EntryNormal {
		if err := a.configure(batch, re); err != nil {
			return err
		}
		return batch.Add(index, term, nil)
	}
	if len(re.GetData()) == 0 {
		return batch.Add(index, term, nil) // the first entry of a leader's term
	}
	e, err := decodeEntryInto(a.scratchFor(re.GetData()), re.GetData()) // The batch copies what it keeps.
	if err != nil {
		return fmt.Errorf("cannot decode entry %d: %w", index, err)
	}
	epoch, number, completed := batch.EpochPosition()
	if e.kind == KindFence {
		if e.epoch > epoch {
			batch.SetEpochPosition(e.epoch, 0)
			note.fence = e.epoch
			note.completed = completed
			if err := batch.Unstage(); err != nil {
				return fmt.Errorf("cannot apply fence entry %d: %w", index, err)
			}
		}
		return batch.Add(index, term, nil)
	}
	if !e.isNext(epoch, number, len(batch.Staged())) {
		return batch.Add(index, term, nil) // The entry is a duplicate, is out of order, or belongs to an ended epoch.
	}
	applied := appliedEntry{epoch: e.epoch, number: e.number, index: index}
	if e.kind == KindPiece || e.kind == KindEnd {
		applied.piece = e.id
		assembled, ok, err := addPiece(batch, e)
		if err != nil {
			return fmt.Errorf("cannot store a piece of a large entry (log index %d): %w", index, err)
		}
		if !ok {
			a.entries = append(a.entries, applied)
			return batch.Add(index, term, nil)
		}
		e = assembled
	}
	a.entries = append(a.entries, applied)
	batch.SetEpochPosition(e.epoch, e.number)
	switch e.kind {
	case KindCompletion:
		if e.id <= completed {
			e.effects = nil
			break
		}
		batch.SetCompleted(e.id)
	case KindDecision:
		if err := batch.SetDecision(index, e.others); err != nil {
			return fmt.Errorf("cannot apply entry %d: %w", index, err)
		}
	case KindEffects, KindFence, KindPiece, KindEnd:
	}
	return batch.Add(index, term, e.effects)
}
