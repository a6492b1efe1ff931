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

// ManualGroup is a Group without goroutines. The test runs each iteration of the loop or the applier by calling a
// method.
type ManualGroup struct {
	*Group
	box inputs
}

// OpenManual is like Open, but the test drives the group step by step and does not call Start. The group calls
// duringEval in the middle of evaluations.
func OpenManual(cfg Config, duringEval, beforeSplit func()) (*ManualGroup, error) {
	cfg.beforeSplit = beforeSplit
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
	return &ManualGroup{Group: g}, nil
}

// CheckEntry returns an error for data that no replica can apply.
func CheckEntry(data []byte) error {
	_, err := decodeEntry(data)
	return err
}

// QueueTick queues a raft tick, which the group handles between two steps of a long evaluation.
func (g *ManualGroup) QueueTick() {
	select {
	case g.ticks <- time.Time{}:
	default:
	}
}

// RunStartup does the work that the loop does before its first iteration.
func (g *ManualGroup) RunStartup() {
	if g.isAlone() {
		g.campaignAlone()
	}
	g.handleReady()
}

// HasInput reports whether the loop's inbox holds any input.
func (g *ManualGroup) HasInput() bool {
	g.inbox.mu.Lock()
	defer g.inbox.mu.Unlock()
	b := &g.inbox.box
	return len(b.applied)+len(b.calls)+len(b.proposals)+len(b.reads)+len(b.steps) > 0
}

// RunOnce runs one iteration of the loop, which handles all pending inputs.
func (g *ManualGroup) RunOnce() {
	g.inbox.take(&g.box)
	g.handle(&g.box)
	g.evaluate()
	g.handleReady()
}

// Tick runs one iteration of the loop for a tick.
func (g *ManualGroup) Tick() {
	g.tick()
	g.evaluate()
	g.handleReady()
}

// ApplyQueueLen returns how many tasks wait for the applier.
func (g *ManualGroup) ApplyQueueLen() int {
	g.applier.mu.Lock()
	defer g.applier.mu.Unlock()
	return len(g.applier.queue)
}

// ApplyWaits reports whether the applier's next task will wait for the loop.
func (g *ManualGroup) ApplyWaits() bool {
	g.applier.mu.Lock()
	defer g.applier.mu.Unlock()
	return slices.ContainsFunc(g.applier.queue[0].m.GetEntries(), func(e *raftpb.Entry) bool {
		return e.GetType() != raftpb.EntryNormal
	})
}

// Apply does the applier's next task.
func (g *ManualGroup) Apply() error {
	g.applier.mu.Lock()
	t := g.applier.queue[0]
	g.applier.queue = slices.Delete(g.applier.queue, 0, 1)
	g.applier.mu.Unlock()
	g.applier.applyMu.Lock() // Keeps the loop from applying concurrently.
	defer g.applier.applyMu.Unlock()
	return g.applier.do(t)
}

// InFlight returns how many entries are in flight.
func (g *ManualGroup) InFlight() int {
	n, _ := g.applier.inflight.size()
	return n
}

// Held reports whether a multi-group request has called Hold and has not called Release yet.
func (g *ManualGroup) Held() bool { return g.seq.hold != nil }

// Quiet reports whether the group has no pending requests and has applied all entries that it knows to be committed.
func (g *ManualGroup) Quiet() bool {
	n, _ := g.applier.inflight.size()
	return n == 0 && len(g.queue)+len(g.reads.waiting)+len(g.reads.inflight)+len(g.incoming)+g.restoring == 0 &&
		g.rn.BasicStatus().GetCommit() == g.AppliedIndex()
}

// Abort ends the group as Stop does, and fails all pending requests.
func (g *ManualGroup) Abort() {
	g.failAll()
	close(g.stopped)
}

// Propose is like Do, but does not wait. Call Outcome once Answered returns true.
func (g *ManualGroup) Propose(ctx context.Context, op evaluate.Op) *Proposal {
	p := &Proposal{ctx: ctx, Op: op, size: evaluate.Size(op), done: make(chan struct{})}
	g.DoAsync([]*Proposal{p})
	return p
}

// Refused returns how many entries raft has refused to log.
func (g *Group) Refused() int64 { return g.counts.refused.Load() }

// Answered reports whether the request is answered.
func (p *Proposal) Answered() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}
