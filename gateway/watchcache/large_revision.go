package watchcache

import (
	"context"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// This file handles revisions whose events are too large for memory, such as a deletion of ten million keys. For such a
// revision, the hub delivers only a placeholder with Delivery.Large set. The gateway then reads the events from the
// store in chunks, with [Stream.ReadLarge].
//
// The hub measures events without their PrevKv, which the gateway adds later. If adding PrevKv makes a revision too
// large, the gateway must call [Delivery.AsLarge].

// MaxRevisionBytes returns Config.MaxRevisionBytes, or its default.
func (h *Hub) MaxRevisionBytes() int { return h.cfg.MaxRevisionBytes }

// AsLarge extracts one revision from d, so that it can be read in chunks with [Stream.ReadLarge]. first is the index of
// the revision's first event. The result shares memory with d, so it is valid only as long as d is.
func (d *Delivery) AsLarge(first int) *Delivery {
	revision := d.Events[first].revision
	end := first + 1
	for end < len(d.Events) && d.Events[end].revision == revision {
		end++
	}
	return &Delivery{Watcher: d.Watcher, Events: d.Events[first:end], Large: true, Revision: revision}
}

// fillLargeDelivery fills d with a placeholder for revision w.largeRevision, whose events are too large for memory. The
// caller of [Stream.Next] must then fetch the events with [Stream.ReadLarge].
func (s *Stream) fillLargeDelivery(w *Watcher, d *Delivery) {
	d.Watcher = w
	d.Revision = w.largeRevision
	d.Large = true
	s.maxSentRevision = max(s.maxSentRevision, w.largeRevision)
	w.next, w.largeRevision = w.largeRevision+1, 0
	s.nextWork = append(s.nextWork, w)
}

// ReadLarge reads the events of a revision that is too large to deliver at once (d.Large). It passes them to fn in
// order, a chunk at a time, and stops at fn's first error. fn may keep the events, but must not keep the slice.
//
// If a compaction has removed the events, ReadLarge removes the watcher and returns the compacted revision.
func (s *Stream) ReadLarge(ctx context.Context, d *Delivery, fn func([]*Event) error) (compacted int64, err error) {
	return s.PeekLarge(ctx, d, func(events []*Event) error {
		if len(d.Events) == 0 {
			// Count only events that were read from the store. Stream.Next is responsible for counting d.Events.
			s.hub.sent.Add(int64(len(events)))
		}
		return fn(events)
	})
}

// PeekLarge is like [Stream.ReadLarge], but does not update the metric of sent events. Use it to compute the size of a
// response in advance.
func (s *Stream) PeekLarge(ctx context.Context, d *Delivery, fn func([]*Event) error) (compacted int64, err error) {
	w := d.Watcher
	h := s.hub
	if len(d.Events) > 0 {
		for chunk := range slices.Chunk(d.Events, h.cfg.ChunkEvents) {
			if err := fn(chunk); err != nil {
				return 0, err
			}
		}
		return 0, nil
	}
	var batch []*Event
	size := 0
	sawEvent := false
	var fnErr error
	flush := func() error {
		fnErr = fn(batch)
		clear(batch)
		batch = batch[:0]
		size = 0
		return fnErr
	}
	err = h.source.Changes(ctx, w.key, w.end, d.Revision, d.Revision, func(ev *mvccpb.Event) error {
		sawEvent = true
		e := newEvent(ev)
		if !w.wants(e) {
			return nil
		}
		e.unshared = true
		batch = append(batch, e)
		if size += e.bytes; len(batch) < h.cfg.ChunkEvents && size < h.cfg.ChunkBytes {
			return nil
		}
		return flush()
	})
	if err == nil && len(batch) > 0 {
		err = flush()
	}
	if fnErr != nil {
		return 0, fnErr
	}
	if compacted = h.source.Compacted(); err != nil && !sawEvent && ctx.Err() == nil && d.Revision < compacted {
		s.Remove(w)
		return compacted, nil
	}
	if err != nil {
		return 0, fmt.Errorf("watchcache: cannot read the changes of revision %d: %w", d.Revision, err)
	}
	return 0, nil
}
