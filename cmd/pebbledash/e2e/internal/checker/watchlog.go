package checker

import (
	"context"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// kind is the kind of a delivery.
type kind int

const (
	// opened is not a response: it marks when the client requested the watch. Its rev is the start revision.
	opened kind = iota
	created
	events
	progress
)

// delivery is one response to a watcher.
type delivery struct {
	at       time.Duration
	kind     kind
	rev      int64 // the revision in the header
	fragment bool  // more fragments of this response follow
	events   []eventHandle
	prev     []ItemHandle // the PrevKv of each event; nil if no event has a PrevKv
}

// reaches returns the revision up to which the watcher has all events after d. It returns false if d does not tell.
func (d delivery) reaches() (int64, bool) {
	switch {
	case d.kind == progress:
		return d.rev, true
	case d.kind == events && !d.fragment && len(d.events) > 0:
		return d.events[len(d.events)-1].Value().Mod, true
	default:
		return 0, false
	}
}

// WatchLog records a watcher's requests and deliveries. Set its fields before the first call; its methods are safe
// for concurrent use.
type WatchLog struct {
	Name     string
	Key, End string
	Prev     bool
	Fragment bool
	Progress bool
	// UsesClientv3 is set if the watch uses client/v3, which resumes a broken stream itself.
	UsesClientv3 bool
	// SessionLong is set if the watch lasts for the whole session. Such a watch must receive the last write.
	SessionLong bool

	mu         sync.Mutex
	deliveries []delivery    // guarded by mu
	next       int64         // the first revision that has not been delivered; guarded by mu
	advanced   chan struct{} // capacity 1; signals that next may have changed
}

// NewWatchLog returns the log of a watch that begins at revision start, or "from now" if start is 0.
func NewWatchLog(name, key, end string, start int64) *WatchLog {
	return &WatchLog{Name: name, Key: key, End: end, next: start, advanced: make(chan struct{}, 1)}
}

// ResumeRev returns the revision at which the watcher must resume.
func (w *WatchLog) ResumeRev() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.next
}

// Open records that a watch is requested, and returns its start revision.
func (w *WatchLog) Open(at time.Duration) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deliveries = append(w.deliveries, delivery{at: at, kind: opened, rev: w.next})
	return w.next
}

// RecordCreated records the response that confirms the watch. header is the revision in its header.
func (w *WatchLog) RecordCreated(at time.Duration, header int64) {
	w.record(delivery{at: at, kind: created, rev: header})
}

// RecordEvents records any other response. One without events is a progress notification.
func (w *WatchLog) RecordEvents(at time.Duration, header int64, fragment bool, all []*mvccpb.Event) {
	w.record(deliveryOf(at, header, fragment, all))
}

// record stores a response without checking it. It also tracks the revision at which to resume the watch, as a
// client would.
func (w *WatchLog) record(d delivery) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.deliveries = append(w.deliveries, d)
	if rev, ok := d.reaches(); ok {
		w.next = max(w.next, rev+1)
	} else if d.kind == created && w.next == 0 {
		w.next = d.rev + 1
	}
	select {
	case w.advanced <- struct{}{}:
	default:
	}
}

// deliveryOf converts a watch response to a delivery.
func deliveryOf(at time.Duration, header int64, fragment bool, all []*mvccpb.Event) delivery {
	d := delivery{at: at, kind: events, rev: header, fragment: fragment}
	if len(all) == 0 {
		d.kind = progress
	}
	for i, e := range all {
		d.events = append(d.events, internEvent(e))
		if e.PrevKv != nil {
			if d.prev == nil {
				d.prev = make([]ItemHandle, len(all))
			}
			d.prev[i] = internItem(e.PrevKv)
		}
	}
	return d
}

// Wait waits until a watcher has received everything up to a revision.
func (w *WatchLog) Wait(ctx context.Context, rev int64) error {
	for w.ResumeRev() <= rev {
		select {
		case <-w.advanced:
		case <-ctx.Done():
			return fmt.Errorf("%s is still waiting for revision %d, and must reach %d: %w", w.Name, w.ResumeRev(), rev, ctx.Err())
		}
	}
	return nil
}

// Request returns the watcher's create request.
func (w *WatchLog) Request(id, start int64) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{
		Key: []byte(w.Key), RangeEnd: []byte(w.End), StartRevision: start,
		PrevKv: w.Prev, Fragment: w.Fragment, ProgressNotify: w.Progress, WatchId: id,
	}}}
}

// sightings returns the revisions in the watcher's responses, with their arrival times. It skips responses that did not
// advance the revision.
func (w *WatchLog) sightings() []sighting {
	var all []sighting
	var seen int64
	for _, d := range w.deliveries {
		rev := d.rev
		if d.kind == opened || rev <= seen {
			continue
		}
		seen = rev
		all = append(all, sighting{at: d.at, rev: rev, by: w.Name})
	}
	return all
}

// reachedBefore returns the revision up to which the watcher had all events before the given time.
func (w *WatchLog) reachedBefore(at time.Duration) int64 {
	var reached int64
	for _, d := range w.deliveries {
		if rev, ok := d.reaches(); ok && d.at < at {
			reached = max(reached, rev)
		}
	}
	return reached
}

// HistoryUpTo returns the events that the watcher has received up to revision upTo. Tests use them for compacted
// revisions, which they can no longer read from the store.
//
// REQUIRES: w watches all keys, without fragments, and has reached upTo.
func (w *WatchLog) HistoryUpTo(upTo int64) *FinalHistory {
	w.mu.Lock()
	defer w.mu.Unlock()
	h := newFinalHistory()
	for _, d := range w.deliveries {
		for all := d.events; len(all) > 0; {
			rev := all[0].Value().Mod
			n := 1
			for n < len(all) && all[n].Value().Mod == rev {
				n++
			}
			// Skip duplicates and events out of order. checkWatch reports them.
			if rev > h.Last() && rev <= upTo {
				h.add(rev, all[:n:n])
			}
			all = all[n:]
		}
	}
	h.upTo = max(h.upTo, upTo)
	return h
}
