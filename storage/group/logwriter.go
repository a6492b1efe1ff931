package group

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/headroom"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// LogWriter writes the logs of all groups of a member. All appends that arrive during a sync are written as the next
// batch, with a single sync.
type LogWriter struct {
	logs Logs
	// disk may be nil.
	disk  *headroom.Disk
	clock clock.Clock
	// syncSeconds, if set, observes the duration of each synced write.
	syncSeconds prometheus.Observer
	// began is the start time of the current write, or nil.
	began atomic.Pointer[time.Time]
	// last describes the last finished write, or is nil.
	last atomic.Pointer[finishedWrite]
	// writeMu is held during a write. It guards the three fields after it. Acquire it before mu.
	writeMu sync.Mutex
	// failed is set once a write has failed. Nothing may be written after that.
	failed  bool
	changes []raftlog.Change // reusable buffer for the log changes of one write
	syncs   syncHistory

	mu      sync.Mutex // guards the fields below. No other lock is taken while it is held
	groups  []*Group
	queue   []appendRequest
	closed  bool
	wake    chan struct{}
	stopped chan struct{}
}

// appendRequest is a request to write one raft message to a log.
type appendRequest struct {
	log *Log
	msg *raftpb.Message
	// numRequests estimates how many requests wait for msg.
	numRequests int
	// done is called once the entries and the hard state in msg are durable.
	done func(*raftpb.Message)
}

// NewLogWriter starts a LogWriter. It reports the duration of each synced write to the given observer, which may be
// nil.
func NewLogWriter(logs Logs, disk *headroom.Disk, clk clock.Clock, syncSeconds prometheus.Observer) *LogWriter {
	w := &LogWriter{
		logs: logs, disk: disk, clock: clk, syncSeconds: syncSeconds, wake: make(chan struct{}, 1), stopped: make(chan struct{}),
	}
	go w.run()
	return w
}

// Close writes the queued messages and stops the writer.
func (w *LogWriter) Close() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.signal()
	<-w.stopped
}

// CurrentWriteDuration returns how long the current write has been running, or 0.
func (w *LogWriter) CurrentWriteDuration() time.Duration {
	if began := w.began.Load(); began != nil {
		return w.clock.Since(*began)
	}
	return 0
}

type finishedWrite struct {
	began time.Time
	took  time.Duration
}

// Latency returns the duration of the last write, or of the current one if that is longer.
func (w *LogWriter) Latency() time.Duration {
	// On an idle member, one slow write must not count forever.
	const validFactor = 20
	latency := w.CurrentWriteDuration()
	if last := w.last.Load(); last != nil && w.clock.Since(last.began) < validFactor*last.took {
		return max(latency, last.took)
	}
	return latency
}

// addGroup includes g in the last calls (see gather.go).
func (w *LogWriter) addGroup(g *Group) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.groups = append(w.groups, g)
}

func (w *LogWriter) signal() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// submit queues r. Requests for the same log are written in order, and their callbacks run in that order.
func (w *LogWriter) submit(r appendRequest) {
	w.mu.Lock()
	w.queue = append(w.queue, r)
	w.mu.Unlock()
	w.signal()
}

// writeNow is like submit, but runs on the caller's goroutine. If the writer is busy, writeNow does nothing and returns
// false.
//
// REQUIRES: no message for r.log is queued.
func (w *LogWriter) writeNow(r appendRequest) bool {
	if !w.writeMu.TryLock() {
		return false
	}
	defer w.writeMu.Unlock() // Use defer, because w.write calls runtime.Goexit if the disk fails.
	w.mu.Lock()
	waiting := len(w.queue) > 0
	w.mu.Unlock()
	if waiting || w.shouldGatherLocked() {
		return false
	}
	w.write([]appendRequest{r})
	return true
}

func (w *LogWriter) run() {
	// Use defer, because a log write calls runtime.Goexit if the disk fails.
	defer close(w.stopped)
	var work []appendRequest
	for range w.wake {
		// Under load, yield, so that other groups can add their appends to this sync. Otherwise a yield only wakes
		// an idle thread.
		if w.isBusy() {
			runtime.Gosched()
		}
		var closed bool
		if work, closed = w.writeQueued(work); closed {
			return
		}
	}
}

// isBusy reports whether the log has been written for most of the time since the last write began.
func (w *LogWriter) isBusy() bool {
	last := w.last.Load()
	return last != nil && w.clock.Since(last.began) < 2*last.took
}

// writeQueued writes the queued messages. The spare slice becomes the new, empty queue. The old queue is returned for
// reuse.
func (w *LogWriter) writeQueued(spare []appendRequest) (work []appendRequest, closed bool) {
	w.writeMu.Lock()
	defer w.writeMu.Unlock()
	if w.shouldGatherLocked() {
		w.gatherLocked()
	}
	w.mu.Lock()
	work, w.queue = w.queue, spare[:0]
	closed = w.closed
	w.mu.Unlock()
	if len(work) > 0 {
		w.write(work)
	}
	clear(work)
	return work, closed
}

// write writes and syncs a batch of messages, unless an earlier write has failed.
func (w *LogWriter) write(work []appendRequest) {
	if w.failed {
		return
	}
	w.changes = w.changes[:0]
	numRequests := 0
	for _, r := range work {
		numRequests += r.numRequests
		if c, ok := r.log.change(r.msg); ok {
			w.changes = append(w.changes, c)
		}
	}
	if len(w.changes) > 0 {
		w.commit()
		w.syncs.wasShared = numRequests > 1
	}
	clear(w.changes)
	for _, r := range work {
		r.log.stable(r.msg)
		r.done(r.msg)
	}
}

func (w *LogWriter) commit() {
	if w.clock != nil {
		began := w.clock.Now()
		w.began.Store(&began)
		bytes := entryBytes(w.changes)
		w.disk.BeginSync(bytes, began)
		defer func() {
			took := w.clock.Since(began)
			w.disk.EndSync(bytes, began, began.Add(took))
			w.last.Store(&finishedWrite{began, took})
			w.syncs.add(took, began.Add(took))
			w.began.Store(nil)
			if w.syncSeconds != nil {
				w.syncSeconds.Observe(took.Seconds())
			}
		}()
	}
	// Set w.failed in advance, because Write may never return: if the disk fails, Write terminates this goroutine.
	w.failed = true
	if err := w.logs.Write(w.changes, true); err != nil {
		panic(err)
	}
	w.failed = false
}

func entryBytes(changes []raftlog.Change) (bytes int) {
	for i := range changes {
		for _, e := range changes[i].Entries {
			bytes += len(e.GetData())
		}
	}
	return bytes
}
