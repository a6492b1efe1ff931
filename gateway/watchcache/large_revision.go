package watchcache

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A revision may be too large for memory: deleting ten million keys produces several gigabytes of events.
// The watcher then gets a Delivery without events, and reads the events from the store in chunks.

// fillLargeDelivery fills d for a revision whose events do not fit in memory (w.large). It sets d.Large instead of
// adding the events. The caller of Next must fetch the events with [Stream.ReadLarge].
func (s *Stream) fillLargeDelivery(w *Watcher, d *Delivery) {
	d.Watcher, d.Revision, d.Large = w, w.large, true
	s.maxShown = max(s.maxShown, w.large)
	w.next, w.large = w.large+1, 0
	s.nextWork = append(s.nextWork, w)
}

// ReadLarge reads a revision that is too large for memory (d.Large is set). It calls fn with the events, in order and
// in chunks. fn may keep the events but not the slice. If fn returns an error, ReadLarge stops and returns that error.
//
// If a compaction has removed d.Revision, ReadLarge removes the watcher and returns the revision of that compaction.
func (s *Stream) ReadLarge(ctx context.Context, d *Delivery, fn func([]*Event) error) (compacted int64, err error) {
	return s.PeekLarge(ctx, d, func(events []*Event) error {
		s.hub.sent.Add(int64(len(events)))
		return fn(events)
	})
}

// PeekLarge reads a revision that is too large for memory, like [Stream.ReadLarge], but leaves the metric of sent
// events unchanged. Use it to measure a response before sending it.
func (s *Stream) PeekLarge(ctx context.Context, d *Delivery, fn func([]*Event) error) (compacted int64, err error) {
	w, h := d.Watcher, s.hub
	var some []*Event
	size, begun := 0, false
	var refused error
	give := func() error {
		refused = fn(some)
		clear(some)
		some, size = some[:0], 0
		return refused
	}
	err = h.source.Changes(ctx, w.key, w.end, d.Revision, d.Revision, func(ev *mvccpb.Event) error {
		begun = true
		e := newEvent(ev)
		if !w.wants(e) {
			return nil
		}
		e.single = true
		some = append(some, e)
		if size += e.bytes; len(some) < h.cfg.ChunkEvents && size < h.cfg.ChunkBytes {
			return nil
		}
		return give()
	})
	if err == nil && len(some) > 0 {
		err = give()
	}
	if refused != nil {
		return 0, refused
	}
	if compacted = h.source.Compacted(); err != nil && !begun && ctx.Err() == nil && d.Revision < compacted {
		s.Remove(w)
		return compacted, nil
	}
	if err != nil {
		return 0, fmt.Errorf("watchcache: cannot read the changes of revision %d: %w", d.Revision, err)
	}
	return 0, nil
}
