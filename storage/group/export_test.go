package group

import (
	"context"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// NewIdleLogWriter returns a LogWriter without a goroutine. The simulation calls Write instead.
func NewIdleLogWriter(logs Logs) *LogWriter { return idleWriter(logs) }

// Waiting returns how many requests wait to be written.
func (w *LogWriter) Waiting() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.queue)
}

// Write writes the first n queued requests in one batch, with one sync, and completes them.
func (w *LogWriter) Write(n int) { w.write(w.dequeue(n)) }

// WriteUnsynced writes the first n queued requests without syncing or completing them. The caller must simulate a crash
// next.
func (w *LogWriter) WriteUnsynced(n int) error {
	var changes []raftlog.Change
	for _, r := range w.dequeue(n) {
		if c, ok := r.log.change(r.msg); ok {
			changes = append(changes, c)
		}
	}
	if len(changes) == 0 {
		return nil
	}
	return w.logs.Write(changes, false)
}

func (w *LogWriter) dequeue(n int) []appendRequest {
	w.mu.Lock()
	defer w.mu.Unlock()
	work := slices.Clone(w.queue[:n])
	w.queue = slices.Delete(w.queue, 0, n)
	return work
}

// ManualGroup runs a Group without goroutines. The test runs each iteration of the loop or the applier by calling a method.
type ManualGroup struct {
	*Group
	box   inputs
	ticks chan time.Time
}

// OpenManual is like Open, but the test drives the group step by step and does not call Start. The group calls
// duringEval in the middle of evaluations.
func OpenManual(cfg Config, duringEval func()) (*ManualGroup, error) {
	g, err := Open(cfg)
	if err != nil {
		return nil, err
	}
	// Create the evaluator as Open does, but make it also call duringEval.
	evaluation := cfg.Evaluation
	evaluation.Next = func() int64 { return cfg.Line.Next(cfg.ID) }
	evaluation.OnYield = func() { duringEval(); g.yieldToRaft() }
	g.eval = evaluate.New(cfg.Store, cfg.ID, evaluation)
	g.eval.SetYieldInterval(1)
	g.placeholderThreshold = 0
	h := &ManualGroup{Group: g, ticks: make(chan time.Time, 1)}
	g.ticks = h.ticks
	return h, nil
}

// CheckEntry returns an error for data that no replica can apply.
func CheckEntry(data []byte) error {
	_, err := decodeEntry(data)
	return err
}

// QueueTick queues a raft tick, which the group handles between two steps of a long evaluation.
func (h *ManualGroup) QueueTick() {
	select {
	case h.ticks <- time.Time{}:
	default:
	}
}

// RunStartup does the work that the loop does before its first iteration.
func (h *ManualGroup) RunStartup() {
	if h.isAlone() {
		h.campaignAlone()
	}
	h.handleReady()
}

// HasInput reports whether the loop's inbox holds any input.
func (h *ManualGroup) HasInput() bool {
	h.inbox.mu.Lock()
	defer h.inbox.mu.Unlock()
	b := &h.inbox.box
	return len(b.applied)+len(b.calls)+len(b.proposals)+len(b.reads)+len(b.steps) > 0
}

// RunOnce runs one iteration of the loop, which handles all pending inputs.
func (h *ManualGroup) RunOnce() {
	h.inbox.take(&h.box)
	h.handle(&h.box)
	h.evaluate()
	h.handleReady()
}

// Tick runs one iteration of the loop for a tick.
func (h *ManualGroup) Tick() {
	h.tick()
	h.evaluate()
	h.handleReady()
}

// ApplyQueueLen returns how many tasks wait for the applier.
func (h *ManualGroup) ApplyQueueLen() int {
	h.applier.mu.Lock()
	defer h.applier.mu.Unlock()
	return len(h.applier.queue)
}

// ApplyWaits reports whether the applier's next task will wait for the loop.
func (h *ManualGroup) ApplyWaits() bool {
	h.applier.mu.Lock()
	defer h.applier.mu.Unlock()
	return slices.ContainsFunc(h.applier.queue[0].m.GetEntries(), func(e *raftpb.Entry) bool {
		return e.GetType() != raftpb.EntryNormal
	})
}

// Apply does the applier's next task.
func (h *ManualGroup) Apply() error {
	h.applier.mu.Lock()
	t := h.applier.queue[0]
	h.applier.queue = slices.Delete(h.applier.queue, 0, 1)
	h.applier.mu.Unlock()
	h.applier.applyMu.Lock() // Keeps the loop from applying concurrently.
	defer h.applier.applyMu.Unlock()
	return h.applier.do(t)
}

// InFlight returns how many entries are in flight.
func (h *ManualGroup) InFlight() int {
	n, _ := h.applier.inflight.size()
	return n
}

// Held reports whether a multi-group request has called Hold and has not called Release yet.
func (h *ManualGroup) Held() bool { return h.seq.hold != nil }

// Quiet reports whether the group has no pending requests and has applied all entries that it knows to be committed.
func (h *ManualGroup) Quiet() bool {
	n, _ := h.applier.inflight.size()
	return n == 0 && len(h.queue)+len(h.reads.waiting)+len(h.reads.inflight)+len(h.incoming)+h.restoring == 0 &&
		h.rn.BasicStatus().GetCommit() == h.AppliedIndex()
}

// Abort ends the group as Stop does, and fails all pending requests.
func (h *ManualGroup) Abort() {
	h.failAll()
	close(h.stopped)
}

// Propose is like Do, but does not wait. Call Outcome once Answered returns true.
func (h *ManualGroup) Propose(ctx context.Context, op evaluate.Op) *Proposal {
	p := &Proposal{ctx: ctx, Op: op, size: evaluate.Size(op), done: make(chan struct{})}
	h.DoAsync([]*Proposal{p})
	return p
}

// Answered reports whether the request is answered.
func (p *Proposal) Answered() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}
