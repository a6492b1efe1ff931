package gateway

import (
	"context"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// leaderlessTimeouts is how many election timeouts a leaderless member waits before it ends streams that have etcd's
// "require leader" option. The delay spares clients from reopening their streams after a quick election.
const leaderlessTimeouts = 3

// leaderStreams tracks the streams that must end when the cluster has no leader.
type leaderStreams struct {
	// mu guards streams. The locks of the streams' contexts may be taken while it is held.
	mu      sync.Mutex
	streams map[*serverStream]context.CancelCauseFunc
}

func (l *leaderStreams) add(ss *serverStream, cancel context.CancelCauseFunc) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.streams == nil {
		l.streams = map[*serverStream]context.CancelCauseFunc{}
	}
	l.streams[ss] = cancel
}

func (l *leaderStreams) remove(ss *serverStream) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.streams, ss)
}

func (l *leaderStreams) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, cancel := range l.streams {
		cancel(rpctypes.ErrGRPCNoLeader)
	}
	clear(l.streams)
}

// monitorLeader checks periodically that the member follows a leader. After too long without one, it ends the streams
// that clients opened with etcd's "require leader" option.
func (s *Server) monitorLeader() {
	ticker := s.Clock.NewTicker(s.cfg.ElectionTimeout)
	defer ticker.Stop()
	missed := 0
	for {
		select {
		case <-s.Stopping:
			return
		case <-ticker.C():
		}
		if s.store.IsFollowing() {
			missed = 0
			continue
		}
		if missed++; missed >= leaderlessTimeouts {
			s.leaderStreams.end()
		}
	}
}
