package watchsvc

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/internal/pbencode"
	"github.com/pebbledash/pebbledash/gateway/watchcache"
)

// deliver sends d to the client: a watch's events, a watch's cancellation after a compaction, or a progress
// notification.
func (ws *watchStream) deliver(ctx context.Context, d *watchcache.Delivery) error {
	if d.Watcher == nil {
		for w := range ws.progressWatches {
			w.progress.reportedRev.Store(d.Revision)
		}
		return ws.send(&pb.WatchResponse{Header: ws.server.Header(d.Revision), WatchId: noWatchID})
	}
	w := d.Watcher.Owner().(*watch)
	w.watcher = d.Watcher // The hub replaces a watcher whose events it puts back.
	if d.MissingBytes != 0 {
		// Wait for a little more than the hub's estimate, or the encoding might need a second wait.
		return ws.reserveForNext(ctx, d.MissingBytes+d.MissingBytes/8)
	}
	if d.Compacted != 0 {
		return ws.cancelCompacted(w, d.Compacted)
	}
	if d.Large {
		return ws.deliverLarge(ctx, w, d)
	}
	w.quiet = false
	w.progress.reportedRev.Store(d.Events[len(d.Events)-1].Revision())
	return ws.sendEvents(ctx, w, d)
}

// maxMergedBytes limits the size of a response that combines several revisions. It is below the 4 MiB that gRPC clients
// accept by default.
const maxMergedBytes = 3 << 20

// sendEvents sends d's events in one or more responses, keeping the events of each revision together.
func (ws *watchStream) sendEvents(ctx context.Context, w *watch, d *watchcache.Delivery) error {
	m := &ws.message
	size := 0
	// m.events[revStart:] holds the events of the current revision. sizeBefore is the size of the earlier events, in
	// bytes.
	revStart := 0
	sizeBefore := 0
	// heldBytes is the memory of the events so far. bytesBefore is that of the revisions before the current one.
	heldBytes := 0
	bytesBefore := 0
	for i, loaded := 0, 0; i < len(d.Events); i++ {
		if w.prevKV && i >= loaded {
			loaded = i + ws.server.cfg.Hub.LoadPrevious(d.Events[i:])
		}
		e := d.Events[i]
		if i > 0 && e.Revision() != d.Events[i-1].Revision() {
			revStart = len(m.events)
			sizeBefore = size
			bytesBefore = heldBytes
		}
		ev, err := ws.prepareEvent(w, e)
		if errors.Is(err, errEarlierDeletion) {
			ws.trim(m)
			return ws.cancelBefore(w, w.since+1)
		}
		if err != nil {
			return err
		}
		heldBytes += memoryOf(ev)
		if !ws.hold(heldBytes) {
			return ws.putBack(ctx, w, d, i, revStart, heldBytes-bytesBefore)
		}
		m.events = append(m.events, ev)
		if size += ev.Size(); size > maxMergedBytes && revStart > 0 {
			current := slices.Clone(m.events[revStart:])
			m.events = slices.Delete(m.events, revStart, len(m.events))
			if err := ws.flushEvents(w, e.Revision()-1); err != nil {
				return err
			}
			m.events = append(m.events, current...)
			size -= sizeBefore
			revStart = 0
			sizeBefore = 0
			heldBytes -= bytesBefore
			bytesBefore = 0
		}
		if w.prevKV && size-sizeBefore > ws.server.cfg.Hub.MaxRevisionBytes() {
			first := i + 1 - len(m.events[revStart:])
			large := d.AsLarge(first)
			m.events = slices.Delete(m.events, revStart, len(m.events))
			err := ws.flushAndDeliverLarge(ctx, w, large)
			if short, ok := errors.AsType[shortError](err); ok {
				w.watcher = ws.events.PutBack(d, first)
				return ws.reserveForNext(ctx, short.bytes)
			}
			if err != nil {
				return err
			}
			i = first + len(large.Events) - 1
			size = 0
			heldBytes = 0
			if ended := ws.watches[w.id] != w; ended || i == len(d.Events)-1 {
				return nil
			}
		}
	}
	return ws.flushEvents(w, d.Revision)
}

// memoryOf returns the memory that an event takes on its way to a client.
func memoryOf(ev pbencode.Event) int {
	values, sharedBytes := ev.Shared()
	// The message has a copy of the event, except for the shared values. Each of those is a part of its own.
	return (1+values)*overheadBytes + 2*ev.Size() - sharedBytes
}

// putBack ends a delivery because there is no memory for d.Events[i]. It sends the earlier revisions, or else waits for
// the memory. The hub then delivers the rest again.
//
// ws.message.events[revStart:] holds the earlier events of the same revision. They need revisionBytes with d.Events[i].
func (ws *watchStream) putBack(ctx context.Context, w *watch, d *watchcache.Delivery, i, revStart, revisionBytes int) error {
	m := &ws.message
	if i+1 < len(d.Events) && d.Events[i+1].Revision() == d.Events[i].Revision() {
		revisionBytes *= 2 // The size of the whole revision is unknown.
	}
	w.watcher = ws.events.PutBack(d, i-len(m.events[revStart:]))
	w.progress.reportedRev.Store(d.Revision)
	m.events = slices.Delete(m.events, revStart, len(m.events))
	if len(m.events) > 0 {
		return ws.flushEvents(w, d.Revision)
	}
	return ws.reserveForNext(ctx, revisionBytes)
}

// flushAndDeliverLarge sends any earlier revisions that ws.message holds, and then the large revision d.
func (ws *watchStream) flushAndDeliverLarge(ctx context.Context, w *watch, d *watchcache.Delivery) error {
	if len(ws.message.events) > 0 {
		if err := ws.flushEvents(w, d.Revision-1); err != nil {
			return err
		}
	}
	ws.trim(&ws.message)
	return ws.deliverLarge(ctx, w, d)
}

// flushEvents sends the events in ws.message, with the given revision in the header.
func (ws *watchStream) flushEvents(w *watch, revision int64) (err error) {
	m := &ws.message
	m.id = w.id
	m.fragment = false
	ws.server.FillHeader(&m.header, revision)
	if w.fragment {
		err = m.sendFragments(ws.server.cfg.FragmentBytes, ws.send)
	} else {
		err = ws.send(m)
	}
	ws.trim(m)
	return err
}

// trim empties m.events, and drops the slice if it has grown large.
func (ws *watchStream) trim(m *eventsMessage) {
	keep := 1024
	if ws.server.isCrowded() {
		keep = 16
	}
	clear(m.events)
	m.events = m.events[:0]
	if cap(m.events) > 2*keep {
		m.events = nil
	}
}

func (ws *watchStream) sendNow(m any) error {
	err := ws.rpc.SendMsg(m)
	if err != nil {
		ws.server.StreamFailed(ws.rpc.Context(), err, ws.server.cfg.SendFailures)
	}
	return err
}
