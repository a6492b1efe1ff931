package evaluate

import (
	"bytes"
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// workingState is the state that a request sees. It has three layers: the applied state, the changes in flight, and
// the request's own changes.
type workingState struct {
	state State
	heads heads
	// overlay holds the changes of earlier requests that are evaluated but not yet applied.
	overlay *overlay
	// entries points to the list of log entries that are in flight or being built.
	entries *[]entry
	own     map[string]*version
	// changed is the list of keys that the request itself has changed.
	changed keyRuns
	// bulk holds the request's own BulkDeletes.
	bulk []*mvcc.BulkDelete
	// tombstone is a shared deletion marker. It stands in for keys that a bulk delete has removed.
	tombstone *version
}

// note makes v the new version of the key, so that the request's later operations see the change.
func (w *workingState) note(key string, v *version) {
	w.own[key] = v
	w.changed.add(key)
}

// resetOwn discards the current request's changes. It keeps the unapplied changes of earlier requests.
func (w *workingState) resetOwn() {
	w.bulk = nil
	if len(w.own) == 0 {
		return
	}
	if len(w.own) > maxReusedKeys {
		w.own = map[string]*version{}
	} else {
		clear(w.own)
	}
	w.changed.reset()
}

// unapplied returns the key's newest unapplied version, or nil.
func (w *workingState) unapplied(key []byte) *version {
	v, ok := w.own[string(key)]
	if !ok {
		v = w.overlay.keys[string(key)]
	}
	if v != nil && !v.deleted && w.hides(key, v.head) {
		return w.tombstone
	}
	return v
}

// head returns the key's newest version without its value. For a missing key, it returns the zero Head and false.
func (w *workingState) head(key []byte) (mvcc.Head, bool, error) {
	if v := w.unapplied(key); v != nil {
		return v.head, !v.deleted, nil
	}
	h, ok := w.heads.get(key)
	if !ok {
		var err error
		if h.head, h.ok, err = w.state.Head(key); err != nil {
			return mvcc.Head{}, false, err
		}
		w.heads.put(string(key), h)
	}
	if h.ok && w.hides(key, h.head) {
		return mvcc.Head{}, false, nil
	}
	return h.head, h.ok, nil
}

func (w *workingState) get(key []byte) (*mvccpb.KeyValue, error) {
	if v := w.unapplied(key); v != nil {
		return v.keyValue(bytes.Clone(key)), nil
	}
	kv, err := w.state.Latest(key)
	if kv != nil && w.hides(key, mvcc.Head{Mod: kv.ModRevision, Lease: kv.Lease}) {
		kv = nil
	}
	return kv, err
}

func (w *workingState) scan(ctx context.Context, span mvcc.Span) (mvcc.Cursor, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	// Merge the keys that have unapplied changes with the keys in the store. A change that is applied concurrently
	// cannot be missed, because it stays in the overlay until this goroutine removes it.
	unappliedKeys := w.keysIn(span)
	base, err := w.state.ScanLatest(ctx, span)
	if err != nil {
		return nil, err
	}
	return &mergedCursor{w: w, base: base, unappliedKeys: unappliedKeys}, nil
}

// cachedCount and setCachedCount do nothing, because cached counts do not cover unapplied changes.
func (w *workingState) cachedCount(mvcc.Span) (int64, bool) { return 0, false }

func (w *workingState) setCachedCount(mvcc.Span, int64) {}

// keysIn returns the keys of span that have an unapplied version, sorted.
func (w *workingState) keysIn(span mvcc.Span) []string {
	keys := w.changed.appendIn(nil, span)
	for i := range *w.entries {
		keys = (*w.entries)[i].keys.appendIn(keys, span)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}
