package call

import (
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// Streams with etcd's "require leader" option are judged by the time since the member last heard a leader, in election
// timeouts. The time at which it missed the leader would not do: our members miss a dead leader at once, just as its
// clients reopen their watches with them, and kube-apiserver lists a resource again if its watch is refused.
const (
	// refusalTimeouts is the silence after which a member without a leader refuses new streams. etcd takes 1 to 2.
	refusalTimeouts = 1
	// leaderlessTimeouts is the silence after which a member ends open streams. etcd takes 3 to 5.
	leaderlessTimeouts = 4
)

// leaderChecksPerTimeout is how often in an election timeout the member looks whether to end the streams.
const leaderChecksPerTimeout = 2

// isLeaderSilentFor reports whether the member has heard no leader for the given number of election timeouts.
func (in *Interceptor) isLeaderSilentFor(timeouts time.Duration) bool {
	return in.cfg.Store.LeaderSilence() >= timeouts*in.cfg.ElectionTimeout
}

// lacksLeader reports whether a new call with the "require leader" option must be refused.
func (in *Interceptor) lacksLeader(isStream bool) bool {
	return in.cfg.Store.Leader() == 0 && (!isStream || in.isLeaderSilentFor(refusalTimeouts))
}

// MonitorLeader checks periodically that the member hears a leader. After too long without one, it ends the streams
// that clients opened with etcd's "require leader" option. It returns when the server stops.
func (in *Interceptor) MonitorLeader() {
	ticker := in.base.Clock.NewTicker(in.cfg.ElectionTimeout / leaderChecksPerTimeout)
	defer ticker.Stop()
	for {
		select {
		case <-in.base.Stopping:
			return
		case <-ticker.C():
		}
		if in.isLeaderSilentFor(leaderlessTimeouts) {
			in.leaderStreams.end(rpctypes.ErrGRPCNoLeader)
		}
	}
}
