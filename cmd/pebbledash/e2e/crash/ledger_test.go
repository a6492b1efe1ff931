package crash_test

import (
	"fmt"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/keystate"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

type verdict = keystate.Verdict

// lease is a lease that a client has requested.
type lease struct {
	id, ttl int64 // ttl in seconds
	granted bool  // the grant was acknowledged
	// revoking is set before the revocation is sent. revoked is set when the revocation is acknowledged.
	revoking, revoked bool
}

// short reports whether the lease expires during the test.
func (l *lease) short() bool { return l.ttl < longTTL }

// compaction is a compaction request, which may or may not have taken effect.
type compaction struct {
	rev   int64
	acked bool
}

// hash holds a HashKV response.
type hash struct {
	rev, compacted int64
	sum            uint32
}

// ledger records all responses: the requests and watches for the checker, and the compactions, hashes and leases for
// session.verify. Clients write to it concurrently.
type ledger struct {
	*verdict
	recorder *checker.Recorder

	// compactionMu is held during a compaction request. Lock order: compactionMu, then mu.
	compactionMu sync.Mutex

	mu sync.Mutex
	// mu guards the fields below.

	maxSeen int64 // the highest revision in any header
	down    bool  // the server is being killed, so errors are expected
	runs    []checker.Run
	watches []*checker.WatchLog
	leases  map[int64]*lease
	hashes  []hash
	// compactions are in the order of their revisions.
	compactions []compaction
	cluster     uint64 // the cluster ID that every header must have
	member      uint64
	term        uint64
	clustered   bool // the test runs a cluster; set before the first request
}

func newLedger(v *verdict, clk clock.Clock) *ledger {
	return &ledger{verdict: v, recorder: checker.NewRecorder(clk), leases: map[int64]*lease{}}
}

// newWatch returns the log for a watch that begins at revision start, or "from now" if start is 0.
func (l *ledger) newWatch(name, key, end string, start int64) *checker.WatchLog {
	l.mu.Lock()
	defer l.mu.Unlock()
	log := checker.NewWatchLog(name, key, end, start)
	l.watches = append(l.watches, log)
	return log
}

// history returns the input of the checker. Its events are those that the given watch of all keys has received.
//
// REQUIRES: no client or watcher is running.
func (l *ledger) history(all *checker.WatchLog) *checker.History {
	l.mu.Lock()
	defer l.mu.Unlock()
	return &checker.History{
		Ops:       l.recorder.Ops(),
		Watches:   slices.Clone(l.watches),
		Final:     all.HistoryUpTo(all.ResumeRev() - 1),
		FinalRev:  l.runs[len(l.runs)-1].FirstRev,
		Runs:      slices.Clone(l.runs),
		OneMember: true,
	}
}

// checkHeader checks the IDs and the term in a response header, and notes its revision.
func (l *ledger) checkHeader(h *pb.ResponseHeader) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cluster == 0 {
		l.cluster = h.ClusterId
		l.member = h.MemberId
	}
	if h.ClusterId != l.cluster || h.MemberId != l.member {
		l.Violation("the ids in a header were %x and %x, now they are %x and %x", l.cluster, l.member, h.ClusterId, h.MemberId)
	}
	if h.RaftTerm < l.term && !l.clustered { // In a cluster, responses of different terms may be reordered.
		l.Violation("the term in a header was %d, now it is %d", l.term, h.RaftTerm)
	}
	l.term = h.RaftTerm
	l.maxSeen = max(l.maxSeen, h.Revision)
}

// maxSeenRev returns the highest revision that any client has seen.
func (l *ledger) maxSeenRev() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.maxSeen
}

// expectErrors records that errors are expected from now on. Call it before a kill, and call startServerRun after the
// restart.
func (l *ledger) expectErrors() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down = true
}

func (l *ledger) isDown() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.down
}

// recordLeaderChange records that the leader of a cluster might have changed, which can leave a gap in the revisions.
func (l *ledger) recordLeaderChange() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.down {
		l.runs[len(l.runs)-1].MayLeaveGaps = true
	}
}

// endServerRun records that the server is dead.
//
// REQUIRES: no client is running.
func (l *ledger) endServerRun() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.runs[len(l.runs)-1].EndedAt = l.recorder.Now()
}

func (l *ledger) startServerRun() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down = false
	l.runs = append(l.runs, checker.Run{})
}

func (l *ledger) recordMarker(rev int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.runs[len(l.runs)-1].FirstRev = rev
}

// compactedAtLeast is the highest revision whose compaction was acknowledged.
func (l *ledger) compactedAtLeast() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var rev int64
	for _, c := range l.compactions {
		if c.acked {
			rev = max(rev, c.rev)
		}
	}
	return rev
}

// compactedAtMost is the highest revision whose compaction was requested.
func (l *ledger) compactedAtMost() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var rev int64
	for _, c := range l.compactions {
		rev = max(rev, c.rev)
	}
	return rev
}

func (l *ledger) recordCompactRequest(rev int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.compactions = append(l.compactions, compaction{rev: rev})
}

// recordCompacted records that a compaction succeeded.
func (l *ledger) recordCompacted(rev int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.compactions {
		if l.compactions[i].rev == rev {
			l.compactions[i].acked = true
		}
	}
}

// settleCompactions records that the server is actually compacted at rev. It forgets the requested compactions above
// rev, because they did not take effect.
func (l *ledger) settleCompactions(rev int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	asked := rev == 0
	kept := l.compactions[:0]
	for _, c := range l.compactions {
		asked = asked || c.rev == rev
		if c.rev <= rev {
			kept = append(kept, compaction{rev: c.rev, acked: true})
		}
	}
	l.compactions = kept
	if !asked {
		return fmt.Errorf("the server is compacted at revision %d, which no client requested", rev)
	}
	return nil
}

// recordGrantRequest records that a lease is about to be requested.
func (l *ledger) recordGrantRequest(of *lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leases[of.id] = of
}

func (l *ledger) recordGranted(of *lease, ttl int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	of.granted = true
	of.ttl = ttl
}

func (l *ledger) recordRevokeRequest(of *lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	of.revoking = true
}

func (l *ledger) recordRevoked(of *lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	of.revoked = true
}

// recordHash records a response to HashKV.
func (l *ledger) recordHash(h hash) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hashes = append(l.hashes, h)
}
