package watchsvc

import (
	"sync"
)

// This file keeps quiet watches ahead of compactions.
//
// A client resumes a broken watch after the last revision that the watch has reported. If that revision is compacted,
// the watch fails although it has missed nothing, and kube-apiserver lists the resource again. So a watch that accepts
// progress notifications gets one after each compaction, and when the server stops.
//
// The notification has the current revision, which kube-apiserver compacts only the next time. So a watch can also
// resume after a compaction that its member has missed, for example because the member was dead or cut off.

// progressStreams is the set of the streams that have had a watch with progress notifications.
type progressStreams struct {
	// mu guards streams. No other lock is taken while it is held.
	mu      sync.Mutex
	streams map[*watchStream]struct{}
}

func (p *progressStreams) add(ws *watchStream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.streams == nil {
		p.streams = map[*watchStream]struct{}{}
	}
	p.streams[ws] = struct{}{}
}

func (p *progressStreams) remove(ws *watchStream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.streams, ws)
}

// wantProgress asks all watches of the streams to report the given revision. It does not wait for them.
func (p *progressStreams) wantProgress(revision int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for ws := range p.streams {
		ws.allWantedRev.Store(revision)
		ws.wake()
	}
}

// followCompactions asks for progress notifications after each compaction, until the server or the hub stops.
func (s *Server) followCompactions() {
	compacted := s.compactedAtStart
	for s.cfg.Store.AwaitCompacted(s.stopped, compacted+1) == nil {
		compacted = s.cfg.Store.Compacted()
		// After a raft snapshot, the store's revision can be below the compacted one for a while.
		s.progressStreams.wantProgress(max(compacted, s.cfg.Store.Revision()))
	}
}

// takeAllWantedRev passes ws.allWantedRev on to the stream's watches. pushProgress then sends the notifications.
func (ws *watchStream) takeAllWantedRev() {
	revision := ws.allWantedRev.Swap(0)
	if revision == 0 {
		return
	}
	for w := range ws.progressWatches {
		if w.progress.raiseWantedRev(revision) {
			ws.progressWanted.Store(true)
		}
	}
}

// notifyBeforeStop tells the watches that are up to date where to resume. It gives up if the client is slow.
func (ws *watchStream) notifyBeforeStop() {
	for w := range ws.progressWatches {
		revision, ok := ws.events.Synced(w.watcher)
		if ok && revision > w.progress.reportedRev.Load() && ws.notify(w, revision) != nil {
			return
		}
	}
}
