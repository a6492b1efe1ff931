package watchcache

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// preload tries to fill up to an eighth of the window with the latest events, so that watchers that reconnect after a
// restart need not read the store. It stays within the limit for recent events.
func (h *Hub) preload() {
	to := h.window.start.Load()
	from := max(to-h.cfg.PreloadRevisions+1, h.source.Compacted(), 1)
	if h.cfg.PreloadRevisions < 0 || from > to {
		return
	}
	const few = 16
	budget := int(h.recent.limit(h.window.maxBytes / 8))
	var revisions []batch
	// Event sizes are unknown, so read backwards in small steps to stay near the budget.
	last := to
	size := 0
	for step := int64(few); last >= from && size < budget; {
		first := max(last-step+1, from)
		part, partSize, err := h.readChanges(first, last, 2*budget)
		if errors.Is(err, errEventsTooLarge) {
			if step == 1 {
				break // A single revision exceeds the read's size limit.
			}
			step /= 2
			continue
		}
		if err != nil {
			return
		}
		revisions = append(part, revisions...)
		size += partSize
		last = first - 1
		if partSize < (budget-size)/4 {
			step *= 2
		}
	}
	base := last
	for ; size > budget && len(revisions) > 0; revisions = revisions[1:] {
		base = revisions[0].revision
		size -= int(bytesOf(revisions[0].events))
	}
	h.publishMu.Lock()
	defer h.publishMu.Unlock()
	if h.window.prepend(base, to, revisions) {
		h.resources.prepend(base, to, revisions)
	}
}

// errEventsTooLarge aborts a read from the store when the events read so far are too large to cache.
var errEventsTooLarge = errors.New("watchcache: the stored events are too large to cache")

// readChanges returns the events of the revisions [from, to] from the store, and their total size. It fails with
// errEventsTooLarge if the size exceeds maxBytes.
func (h *Hub) readChanges(from, to int64, maxBytes int) (revisions []batch, size int, err error) {
	err = h.source.Changes(context.Background(), []byte{0}, []byte{0}, from, to, func(ev *mvccpb.Event) error {
		rev := ev.Kv.ModRevision
		if n := len(revisions); n == 0 || revisions[n-1].revision != rev {
			revisions = append(revisions, batch{revision: rev})
		}
		b := &revisions[len(revisions)-1]
		e := newEvent(ev)
		b.events = append(b.events, e)
		if size += e.bytes; size > maxBytes {
			return errEventsTooLarge
		}
		return nil
	})
	return revisions, size, err
}
