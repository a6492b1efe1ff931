package gateway

import (
	"context"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// leaderlessTimeouts is how many election timeouts a leaderless member waits before it ends streams that have etcd's
// "require leader" option. The delay spares clients from reopening their streams after a quick election.
const leaderlessTimeouts = 3

// refusalTimeouts is the same delay for new streams, which amounts to one or two election timeouts. That is how long
// etcd's followers take to miss a dead leader. Ours miss it at once, just as its clients reopen their watches with them,
// and kube-apiserver lists a resource again if its watch is refused.
const refusalTimeouts = 2

// leaderStreams tracks the streams that must end when the cluster has no leader.
type leaderStreams struct {
	// missed counts the consecutive checks at which the member followed no leader.
	missed atomic.Int64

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

// lacksLeader reports whether a new call with the "require leader" option must be refused.
func (s *Server) lacksLeader(isStream bool) bool {
	if isStream && s.leaderStreams.missed.Load() < refusalTimeouts {
		return false
	}
	return s.store.Leader() == 0
}

// monitorLeader checks periodically that the member follows a leader. After too long without one, it ends the streams
// that clients opened with etcd's "require leader" option.
func (s *Server) monitorLeader() {
	ticker := s.Clock.NewTicker(s.cfg.ElectionTimeout)
	defer ticker.Stop()
	for {
		select {
		case <-s.Stopping:
			return
		case <-ticker.C():
		}
		if s.store.IsFollowing() {
			s.leaderStreams.missed.Store(0)
			continue
		}
		if s.leaderStreams.missed.Add(1) >= leaderlessTimeouts {
			s.leaderStreams.end()
		}
	}
}
