package member

import (
	"errors"
	"math"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/group"
)

// A replica that needs truncated log entries receives a snapshot, and then needs the entries after the snapshot. If
// those were truncated during the transfer, it would need another snapshot, and never catch up. So the leader keeps
// the log from the snapshot's index until the replica has fetched those entries.

const (
	// defaultHeldLogBytes holds about ten minutes of a busy cluster's writes.
	defaultHeldLogBytes = 1 << 30
	// laggardPatience is the number of election timeouts for which a laggard may be silent before the leader stops
	// keeping the log for it.
	laggardPatience = 10
	// minPause and maxPause bound the backoff after a failed snapshot. After a long attempt, the backoff is
	// extended to the attempt's duration, up to maxCostlyPause.
	minPause       = 500 * time.Millisecond
	maxPause       = 5 * time.Second
	maxCostlyPause = time.Minute
)

var (
	errTermEnded   = errors.New("member: the group's raft term ended while the snapshot was being sent")
	errLogReleased = errors.New("member: the log entries after the snapshot are no longer retained")
	errNoRoom      = errors.New("member: not enough disk space for the snapshot")
)

// laggards are the replicas to which this member, as the group's leader, sends snapshots.
type laggards struct {
	mu sync.Mutex // guards all, and the fields of each laggard; no lock is taken after it
	// all is keyed by member ID.
	all map[uint64]*laggard
}

// laggard is a replica that was sent a snapshot and has not caught up yet.
type laggard struct {
	to, term uint64
	state    laggardState
	// behind is a log index: the entries after it are kept for this replica, unless state is laggardFailed.
	behind uint64
	// failures counts consecutive failed snapshots. reason is the text of the last error.
	failures int
	reason   string
}

type laggardState int

const (
	// laggardSent means that a snapshot is being sent.
	laggardSent laggardState = iota
	// laggardRestored means that the snapshot has arrived, and the replica is fetching the later entries.
	laggardRestored
	// laggardFailed means that the snapshot has failed, and another will be sent.
	laggardFailed
)

// begin starts to keep the log for a snapshot that raft has requested.
func (ls *laggards) begin(m *raftpb.Message) *laggard {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := &laggard{to: m.GetTo(), term: m.GetTerm(), behind: m.GetSnapshot().GetMetadata().GetIndex()}
	if before := ls.all[l.to]; before != nil {
		l.failures, l.reason = before.failures, before.reason
		if before.state == laggardRestored && before.term == l.term {
			l.behind = min(l.behind, before.behind) // The previous snapshot may still be used.
		}
	}
	if ls.all == nil {
		ls.all = map[uint64]*laggard{}
	}
	ls.all[l.to] = l
	return l
}

// end records the outcome of a snapshot. It returns the number of consecutive failures, and whether the
// outcome differs from the previous one.
func (ls *laggards) end(l *laggard, err error) (failures int, news bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if err == nil {
		if failures = l.failures; l.state == laggardSent {
			l.state, l.failures, l.reason = laggardRestored, 0, ""
		}
		return failures, failures > 0
	}
	news = l.reason != err.Error()
	l.state, l.reason = laggardFailed, err.Error()
	l.failures++
	return l.failures, news
}

// isKept reports whether the log is still kept for a snapshot that is being sent.
func (ls *laggards) isKept(l *laggard) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.all[l.to] == l && l.state == laggardSent
}

// isLast reports whether l belongs to the latest snapshot that raft has requested for its replica.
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

// keptBehind returns the index after which the log is kept, or math.MaxUint64 if no replica needs it.
func (ls *laggards) keptBehind() uint64 {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	behind := uint64(math.MaxUint64)
	for _, l := range ls.all {
		if l.state != laggardFailed {
			behind = min(behind, l.behind)
		}
	}
	return behind
}

// lacks reports whether a replica is waiting for another snapshot because the last one failed in the given term. It
// returns false during a transfer, which the receiving member reports itself (serveReach).
func (ls *laggards) lacks(id, term uint64) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.all[id]
	return l != nil && l.term == term && l.state == laggardFailed
}

// follow drops the laggards that have caught up or are gone, according to the given replication progress. A replica
// that is receiving a snapshot never counts as gone, because the transfer may delay all its other messages. The
// parameter enough is the log index at which a replica counts as caught up, because the entries after that index are
// kept anyway.
func (ls *laggards) follow(all map[uint64]group.Progress, enough uint64, isGone func(uint64) bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for id, l := range ls.all {
		pr, ok := all[id]
		switch {
		case !ok:
			delete(ls.all, id)
		case l.state == laggardSent:
		case pr.Match >= max(enough, l.behind) || isGone(id):
			delete(ls.all, id)
		default:
			l.behind = max(l.behind, pr.Match)
		}
	}
}

// giveUp stops keeping the log for the replicas that lag the most, and returns their IDs.
func (ls *laggards) giveUp() (ids []uint64) {
	behind := ls.keptBehind()
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for id, l := range ls.all {
		if l.state != laggardFailed && l.behind <= behind {
			l.state = laggardFailed
			ids = append(ids, id)
		}
	}
	return ids
}

// heldBytes returns how many bytes of the log are kept for laggards.
func (r *replica) heldBytes() int64 {
	behind := r.laggards.keptBehind()
	if behind == math.MaxUint64 {
		return 0
	}
	return bytesFor(r.log, behind)
}
