package member

import (
	"math"
	"sync"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/group"
)

// A follower that receives a snapshot also needs the log entries after that snapshot. The leader keeps these entries
// until the follower has fetched them. Otherwise the follower could need one snapshot after another.

const (
	// defaultHeldLogBytes is enough for about ten minutes of a busy cluster's writes.
	defaultHeldLogBytes = 1 << 30
	// laggardSilenceTimeouts is the number of election timeouts for which the leader keeps log entries for an
	// unresponsive follower.
	laggardSilenceTimeouts = 10
)

// laggards tracks the followers that are catching up from a snapshot. It covers one raft group.
type laggards struct {
	mu sync.Mutex // guards the map and each laggard's fields; no other lock is taken while it is held
	// all maps a member ID to its laggard.
	all map[uint64]*laggard
}

// laggard is a replica that was sent a snapshot and has not caught up yet.
type laggard struct {
	to, term uint64
	state    laggardState
	// keepAfter is a log index. The leader keeps all later entries for this replica, unless laggard.state is
	// laggardFailed.
	keepAfter uint64
	// failures counts consecutive failed snapshots. reason is the text of the last error.
	failures int
	reason   string
}

type laggardState int

const (
	// laggardSending means that a snapshot is on its way to the replica.
	laggardSending laggardState = iota
	// laggardRestored means that the snapshot has arrived, and the replica is fetching the later entries.
	laggardRestored
	// laggardFailed means that the snapshot has failed, and another will be sent.
	laggardFailed
)

// begin is called when the leader starts to send the snapshot message m to a follower. The leader then keeps the log
// entries after the snapshot, so that the follower can catch up.
func (ls *laggards) begin(m *raftpb.Message) *laggard {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := &laggard{to: m.GetTo(), term: m.GetTerm(), keepAfter: m.GetSnapshot().GetMetadata().GetIndex()}
	if prev := ls.all[l.to]; prev != nil {
		l.failures, l.reason = prev.failures, prev.reason
		if prev.state == laggardRestored && prev.term == l.term {
			// The replica has restored an earlier snapshot, and may still need the log entries that follow it. Keep
			// those entries too.
			l.keepAfter = min(l.keepAfter, prev.keepAfter)
		}
	}
	if ls.all == nil {
		ls.all = map[uint64]*laggard{}
	}
	ls.all[l.to] = l
	return l
}

// end is called with the outcome of sending a snapshot to l. It returns the number of consecutive failures so far.
// shouldLog is true for a new error, and for a success after a failure.
func (ls *laggards) end(l *laggard, err error) (failures int, shouldLog bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if err == nil {
		if failures = l.failures; l.state == laggardSending {
			l.state, l.failures, l.reason = laggardRestored, 0, ""
		}
		return failures, failures > 0
	}
	shouldLog = l.reason != err.Error()
	l.state, l.reason = laggardFailed, err.Error()
	l.failures++
	return l.failures, shouldLog
}

// retainsLogFor reports whether the leader is still sending l's snapshot and keeping the log entries after it.
func (ls *laggards) retainsLogFor(l *laggard) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.all[l.to] == l && l.state == laggardSending
}

// isLast reports whether l tracks the most recent snapshot that was sent to its follower.
func (ls *laggards) isLast(l *laggard) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	now := ls.all[l.to]
	return now == nil || now == l
}

func (ls *laggards) isEmpty() bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return len(ls.all) == 0
}

// maxTruncateIndex returns how far the log can be truncated while followers catch up from snapshots. It returns
// math.MaxUint64 if no follower is catching up.
func (ls *laggards) maxTruncateIndex() uint64 {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	maxIndex := uint64(math.MaxUint64)
	for _, l := range ls.all {
		if l.state != laggardFailed {
			maxIndex = min(maxIndex, l.keepAfter)
		}
	}
	return maxIndex
}

// needsSnapshot reports whether a member is waiting for the retry of a snapshot that failed in the given term.
func (ls *laggards) needsSnapshot(id, term uint64) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.all[id]
	return l != nil && l.term == term && l.state == laggardFailed
}

// updateProgress records how far each follower has caught up since its snapshot. It stops tracking a follower that is
// gone or has reached caughtUpIndex, so that the log can be truncated.
func (ls *laggards) updateProgress(progress map[uint64]group.Progress, caughtUpIndex uint64, isLongSilent func(uint64) bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for id, l := range ls.all {
		pr, ok := progress[id]
		switch {
		case !ok:
			delete(ls.all, id)
		case l.state == laggardSending:
			// The snapshot is still being sent. Skip the isLongSilent check, because the transfer can delay the
			// follower's raft messages and make it look dead.
		case pr.Match >= max(caughtUpIndex, l.keepAfter) || isLongSilent(id):
			delete(ls.all, id)
		default:
			l.keepAfter = max(l.keepAfter, pr.Match)
		}
	}
}

// dropSlowest stops keeping log entries for the replicas that are furthest behind, and returns their IDs.
func (ls *laggards) dropSlowest() (ids []uint64) {
	maxIndex := ls.maxTruncateIndex()
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for id, l := range ls.all {
		if l.state != laggardFailed && l.keepAfter <= maxIndex {
			l.state = laggardFailed
			ids = append(ids, id)
		}
	}
	return ids
}

// heldBytes returns how many bytes of the log are kept for replicas that catch up from a snapshot (see [laggard]).
func (r *replica) heldBytes() int64 {
	maxIndex := r.laggards.maxTruncateIndex()
	if maxIndex == math.MaxUint64 {
		return 0
	}
	return logBytesAfter(r.log, maxIndex)
}
