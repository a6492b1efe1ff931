package member

import (
	"errors"
	"math"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/group"
)

// A replica that lags behind the log of its group is sent a snapshot. It needs the entries
// behind that, too: if they were truncated while the snapshot was on its way, the replica
// would need another one, and never get there. So who leads a group keeps the log from
// where a snapshot was asked for, until the replica has fetched what it lacks.

const (
	// defaultHeldLogBytes are what a busy cluster writes in ten minutes.
	defaultHeldLogBytes = 1 << 30
	// laggardPatience is for how many election timeouts a replica may be silent.
	laggardPatience = 10
	// minPause and maxPause bound the time between two snapshots to a replica that did not
	// take the first. It is as long as the attempt has taken, at least, up to maxCostlyPause.
	minPause       = 500 * time.Millisecond
	maxPause       = 5 * time.Second
	maxCostlyPause = time.Minute
)

var (
	errLedByAnother = errors.New("member: the group's term has ended, and with it the snapshot")
	errHeldTooMuch  = errors.New("member: the log behind the snapshot is not kept any more")
	errNoRoom       = errors.New("member: there is no room for a snapshot")
)

// laggards are the replicas of a group that this member, which leads it, restores.
type laggards struct {
	mu sync.Mutex // guards the fields below, and those of a laggard; nothing is taken after it
	// all are by member.
	all map[uint64]*laggard
}

// laggard is a replica that was sent a snapshot and has not caught up yet.
type laggard struct {
	to, term uint64
	state    laggardState
	// behind is the entry behind which the log is kept, unless state is laggardFailed.
	behind uint64
	// failures counts the snapshots in a row that it did not take, reason says why the last.
	failures int
	reason   string
}

type laggardState int

const (
	// laggardSent: a snapshot is on its way.
	laggardSent laggardState = iota
	// laggardRestored: it has arrived, and the replica fetches what is behind it.
	laggardRestored
	// laggardFailed: it has not arrived, and another will be sent.
	laggardFailed
)

// begin has the log kept for a snapshot that raft asks for.
func (ls *laggards) begin(m *raftpb.Message) *laggard {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := &laggard{to: m.GetTo(), term: m.GetTerm(), behind: m.GetSnapshot().GetMetadata().GetIndex()}
	if before := ls.all[l.to]; before != nil {
		l.failures, l.reason = before.failures, before.reason
		if before.state == laggardRestored && before.term == l.term {
			l.behind = min(l.behind, before.behind) // the one that has arrived may still be of use
		}
	}
	if ls.all == nil {
		ls.all = map[uint64]*laggard{}
	}
	ls.all[l.to] = l
	return l
}

// end takes in what has become of a snapshot. It returns how many have failed in a row, and
// whether that is news.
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

// isKept says whether the log is kept for a snapshot that is on its way.
func (ls *laggards) isKept(l *laggard) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.all[l.to] == l && l.state == laggardSent
}

// isLast reports whether raft has asked for no other snapshot for the replica since.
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

// keptBehind returns the entry behind which the log is kept; the greatest number if it is
// kept for nobody.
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

// lacks says whether a replica waits for its next snapshot, as is known in a term. Whether
// one is coming it knows best itself.
func (ls *laggards) lacks(id, term uint64) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.all[id]
	return l != nil && l.term == term && l.state == laggardFailed
}

// follow takes in how far the replicas have come, as who leads the group knows, and forgets
// those that need nothing any more, or are gone. Who is being sent a snapshot is not gone
// while its connection stands, though nothing else may come through beside it. enough is the
// last entry that a replica must have to find what it lacks in a log that is kept for nobody.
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

// giveUp has the log not kept any more for the replicas that need most of it, and returns
// them.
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

// heldBytes returns how many bytes are kept for laggards.
func (r *replica) heldBytes() int64 {
	behind := r.laggards.keptBehind()
	if behind == math.MaxUint64 {
		return 0
	}
	return bytesFor(r.log, behind)
}
