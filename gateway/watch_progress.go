package gateway

import (
	"bytes"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/route"
)

// This file sends progress notifications, both periodically and when kube-apiserver needs one.
//
// A timely notification speeds up kube-apiserver's consistent reads from its cache. For such a read, kube-apiserver
// learns the current revision by reading the resource's root key, such as /registry/pods. It then waits until its watch
// reports that revision. With etcd the wait takes up to 100 ms, because kube-apiserver asks for progress at that
// interval.
//
// Pebbledash sends a progress notification as soon as the root key is read, or a write has met a conflict. The watch
// may be on any member, so the member that serves the request sends a message to all other members. Losing that message
// is harmless, because kube-apiserver soon asks for progress anyway.

// resourceWatches is an index of watches by resource, such as pods. It holds only whole-resource watches that accept
// progress notifications.
type resourceWatches struct {
	planes *route.Planes
	// mu guards byRoot. No other lock is taken while it is held.
	mu     sync.RWMutex
	byRoot map[string]map[*watch]*watchStream
}

// watchProgress tracks whether a watch owes its client a progress notification.
type watchProgress struct {
	// root is the resource's root key, such as /registry/pods, or "" if the watch is not in resourceWatches.
	root string
	// wantedRev is the highest revision that the watch was asked to report.
	wantedRev atomic.Int64
	// reportedRev is the highest revision that this watch has reported to the client.
	reportedRev atomic.Int64
	// awaitedRev is the revision at which the watch will next report progress. It is copied from wantedRev and stays
	// fixed until it is reported, so that the watch does not chase a moving target. Only the stream's goroutine uses
	// it.
	awaitedRev int64
}

// isRootKey reports whether key is the path of a resource without the trailing slash, such as /registry/pods.
func (rw *resourceWatches) isRootKey(key []byte) bool {
	path, isObject := rw.planes.ResourceOf(key)
	return len(path) > 0 && !isObject && string(path) != "health" // kube-apiserver's probes read the key "health", which is not a resource.
}

// maybeWantProgress checks whether r is a linearizable read of a resource's root key, such as /registry/pods. If so, it
// asks the watches of that resource to send a progress notification when they reach the given revision.
func (s *kvServer) maybeWantProgress(r *pb.RangeRequest, revision int64) {
	switch all := s.resourceWatches; {
	case len(r.RangeEnd) > 0 || r.Serializable || r.Revision > 0:
	case all.isRootKey(r.Key):
		s.store.RequestProgress(r.Key, revision)
		all.wantProgress(r.Key, revision)
	case r.Limit == 1 && len(all.planes.RootOf(r.Key)) == 0:
		// This may be a kube-apiserver whose control plane is not recognised. That guess is not worth a message to the
		// other members.
		all.wantProgress(r.Key, revision)
	}
}

// wantProgressAfterConflict is called for a transaction whose comparison has failed. If the transaction does not read
// the object in that case, kube-apiserver takes it from its cache, once its watch has reached the given revision.
func (w *writer) wantProgressAfterConflict(t *evaluate.Txn, revision int64) {
	if len(t.Compare) != 1 || t.Compare[0].Target != evaluate.CompareMod || len(t.Failure) > 0 {
		return
	}
	all, key := w.resourceWatches, t.Compare[0].Key
	if path, isObject := all.planes.ResourceOf(key); isObject && len(path) > 0 {
		root := key[:len(all.planes.RootOf(key))+len(path)]
		w.store.RequestProgress(root, revision)
		all.wantProgress(root, revision)
		return
	}
	// The control plane is not recognised. Try the key without the object's name, and then without its namespace.
	for range 2 {
		key = key[:max(bytes.LastIndexByte(key, '/'), 0)]
		all.wantProgress(key, revision)
	}
}

// ProgressWanted requests a progress notification from this member's watches on a resource, such as /registry/pods.
// Each watch sends the notification when it reaches the given revision. ProgressWanted does not block.
func (s *Server) ProgressWanted(root []byte, revision int64) {
	s.kv.resourceWatches.wantProgress(root, revision)
}

func (rw *resourceWatches) wantProgress(root []byte, revision int64) {
	rw.mu.RLock()
	defer rw.mu.RUnlock()
	for w, ws := range rw.byRoot[string(root)] {
		if w.progress.raiseWantedRev(revision) {
			ws.progressWanted.Store(true)
			ws.events.Notify()
		}
	}
}

// raiseWantedRev raises wantedRev to revision. It returns false if that revision is already wanted or reported.
func (p *watchProgress) raiseWantedRev(revision int64) bool {
	for {
		before := p.wantedRev.Load()
		if revision <= max(before, p.reportedRev.Load()) {
			return false
		}
		if p.wantedRev.CompareAndSwap(before, revision) {
			return true
		}
	}
}

// maybeAddResourceWatch adds a new watch to resourceWatches, if it might cover exactly one resource. A new
// kube-apiserver starts its watches before its control plane can be recognised.
func (ws *watchStream) maybeAddResourceWatch(w *watch, r *pb.WatchCreateRequest) {
	all := ws.server.resourceWatches
	root, isPath := bytes.CutSuffix(r.Key, []byte("/"))
	if !isPath || len(root) == 0 || string(r.RangeEnd) != string(root)+"0" {
		return
	}
	w.progress.root = string(root)
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byRoot == nil {
		all.byRoot = map[string]map[*watch]*watchStream{}
	}
	if all.byRoot[w.progress.root] == nil {
		all.byRoot[w.progress.root] = map[*watch]*watchStream{}
	}
	all.byRoot[w.progress.root][w] = ws
}

func (rw *resourceWatches) remove(w *watch) {
	if w.progress.root == "" {
		return
	}
	rw.mu.Lock()
	defer rw.mu.Unlock()
	if delete(rw.byRoot[w.progress.root], w); len(rw.byRoot[w.progress.root]) == 0 {
		delete(rw.byRoot, w.progress.root)
	}
}

// pushProgress sends the progress notifications that ProgressWanted or a compaction has requested.
func (ws *watchStream) pushProgress(idle bool) error {
	// The loop below visits every watch, which is costly. So a busy stream usually skips the loop: with N watches, it
	// runs the loop about once in N calls of pushProgress.
	if !ws.progressWanted.Load() || !idle && ws.passes%uint(len(ws.progressWatches)+1) != 0 {
		return nil
	}
	// NB: clear the flag first, so that a request that arrives during the loop is not lost.
	ws.progressWanted.Store(false)
	for w := range ws.progressWatches {
		// Call pushProgressOf twice, because it handles only one requested revision at a time. The first call might
		// answer an older request, and leave the newest one for the second call.
		for range 2 {
			if err := ws.pushProgressOf(w); err != nil {
				return err
			}
		}
	}
	return nil
}

// pushProgressOf sends a progress notification if w has reached the revision that it was asked to report.
func (ws *watchStream) pushProgressOf(w *watch) error {
	p := &w.progress
	reported := p.reportedRev.Load()
	if p.awaitedRev <= reported {
		if p.awaitedRev = p.wantedRev.Load(); p.awaitedRev <= reported {
			return nil
		}
	}
	revision, ok := ws.events.Reached(w.watcher, p.awaitedRev)
	if !ok {
		ws.progressWanted.Store(true)
		return nil
	}
	return ws.notify(w, revision)
}

// notify sends a progress notification to one watch.
func (ws *watchStream) notify(w *watch, revision int64) error {
	w.progress.reportedRev.Store(revision)
	return ws.send(&pb.WatchResponse{Header: ws.server.Header(revision), WatchId: w.id})
}

// startTicker starts the periodic progress notifications. As in etcd, it adds jitter so that streams do not all send at
// once.
func (ws *watchStream) startTicker() {
	if ws.ticker != nil {
		return
	}
	interval := ws.server.cfg.WatchProgressInterval
	interval += time.Duration(rand.Int64N(int64(interval) / 10)) //nolint:gosec // Jitter.
	ws.ticker = ws.server.Clock.NewTicker(interval)
	ws.ticks = ws.ticker.C()
}

// tick sends a progress notification to each watch that is up to date and has had no events since the last tick.
func (ws *watchStream) tick() error {
	for w := range ws.progressWatches {
		if w.quiet {
			if revision, ok := ws.events.Synced(w.watcher); ok {
				if err := ws.notify(w, revision); err != nil {
					return err
				}
			}
		}
		w.quiet = true
	}
	return nil
}
