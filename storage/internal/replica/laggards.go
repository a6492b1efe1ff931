package replica

import (
	"math"
	"sync"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/group"
)

// A follower that receives a snapshot also needs the log entries after that snapshot. The leader keeps these entries
// until the follower has fetched them. Otherwise the follower could need one snapshot after another.

// Laggards tracks the followers that are catching up from a snapshot. It covers one raft group.
type Laggards struct {
	mu sync.Mutex // guards the map and each laggard's fields; no other lock is taken while it is held
	// all maps a member ID to its laggard.
	all map[uint64]*Laggard
}

// Laggard is a replica that was sent a snapshot and has not caught up yet.
type Laggard struct {
	To, Term uint64
	// FollowsFailure is set if the previous snapshot to this replica has failed.
	FollowsFailure bool

	state laggardState
	// keepAfter is a log index. The leader keeps all later entries for this replica, unless Laggard.state is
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

// Begin is called when the leader starts to send the snapshot message m to a follower. The leader then keeps the log
// entries after the snapshot, so that the follower can catch up.
func (ls *Laggards) Begin(m *raftpb.Message) *Laggard {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := &Laggard{To: m.GetTo(), Term: m.GetTerm(), keepAfter: m.GetSnapshot().GetMetadata().GetIndex()}
	if prev := ls.all[l.To]; prev != nil {
		l.FollowsFailure = prev.failures > 0
		l.failures = prev.failures
		l.reason = prev.reason
		if prev.state == laggardRestored && prev.Term == l.Term {
			// The replica has restored an earlier snapshot, and may still need the log entries that follow it. Keep
			// those entries too.
			l.keepAfter = min(l.keepAfter, prev.keepAfter)
		}
	}
	if ls.all == nil {
		ls.all = map[uint64]*Laggard{}
	}
	ls.all[l.To] = l
	return l
}

// End is called with the outcome of sending a snapshot to l. It returns the number of consecutive failures so far.
// shouldLog is true for a new error, and for a success after a failure.
func (ls *Laggards) End(l *Laggard, err error) (failures int, shouldLog bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if err == nil {
		failures = l.failures
		if l.state == laggardSending {
			l.state = laggardRestored
			l.failures = 0
			l.reason = ""
		}
		return failures, failures > 0
	}
	shouldLog = l.reason != err.Error()
	l.state = laggardFailed
	l.reason = err.Error()
	l.failures++
	return l.failures, shouldLog
}

// RetainsLogFor reports whether the leader is still sending l's snapshot and keeping the log entries after it.
func (ls *Laggards) RetainsLogFor(l *Laggard) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.all[l.To] == l && l.state == laggardSending
}

// IsLast reports whether l tracks the most recent snapshot that was sent to its follower.
func (ls *Laggards) IsLast(l *Laggard) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	now := ls.all[l.To]
	return now == nil || now == l
}

// IsEmpty reports whether no follower is catching up from a snapshot.
func (ls *Laggards) IsEmpty() bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return len(ls.all) == 0
}

// MaxTruncateIndex returns how far the log can be truncated while followers catch up from snapshots. It returns
// math.MaxUint64 if no follower is catching up.
func (ls *Laggards) MaxTruncateIndex() uint64 {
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

// NeedsSnapshot reports whether a member is waiting for the retry of a snapshot that failed in the given term.
func (ls *Laggards) NeedsSnapshot(id, term uint64) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.all[id]
	return l != nil && l.Term == term && l.state == laggardFailed
}

// UpdateProgress records how far each follower has caught up since its snapshot. It stops tracking a follower that is
// gone or has reached caughtUpIndex, so that the log can be truncated.
func (ls *Laggards) UpdateProgress(progress map[uint64]group.Progress, caughtUpIndex uint64, isLongSilent func(uint64) bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for id, l := range ls.all {
		pr, ok := progress[id]
		switch {
		case !ok:
			delete(ls.all, id)
		case l.state == laggardSending:
			// The snapshot is still being sent. Skip the IsLongSilent check, because the transfer can delay the
			// follower's raft messages and make it look dead.
		case pr.Match >= max(caughtUpIndex, l.keepAfter) || isLongSilent(id):
			delete(ls.all, id)
		default:
			l.keepAfter = max(l.keepAfter, pr.Match)
		}
	}
}

// DropSlowest stops keeping log entries for the replicas that are furthest behind, and returns their IDs.
func (ls *Laggards) DropSlowest() (ids []uint64) {
	maxIndex := ls.MaxTruncateIndex()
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

// HeldBytes returns how many bytes of the log are kept for replicas that catch up from a snapshot (see [Laggard]).
func (r *Replica) HeldBytes() int64 {
	maxIndex := r.Laggards.MaxTruncateIndex()
	if maxIndex == math.MaxUint64 {
		return 0
	}
	return LogBytesAfter(r.Log, maxIndex)
}

// LogBytesAfter returns the disk space needed to keep the entries after the given index.
func LogBytesAfter(log *group.Log, index uint64) int64 {
	// Use the size of the entries or the size of the log files that hold them, whichever is larger.
	return max(log.BytesBehind(index), log.PinnedBytes(index+1))
}
