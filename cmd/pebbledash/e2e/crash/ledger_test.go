package crash_test

import (
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// serverRun is one run of the server, from the moment it is ready until it is killed.
type serverRun struct {
	// markerRev is the revision of the first write in this run of the server. A request that was sent during an earlier
	// run must not take effect after that revision.
	markerRev int64
	// maxSeen is the highest revision that any client had seen when the server died.
	maxSeen int64
	// hadFailure is set if a request failed during this run of the server. Requests may fail only while a cluster
	// changes its leader.
	hadFailure bool
}

// lease is a lease that a client has requested.
type lease struct {
	id, ttl int64 // ttl in seconds
	// requestedAt is the time of the grant request. The lease must not expire before requestedAt + ttl.
	requestedAt time.Time
	granted     bool // the grant was acknowledged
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

// ledger records all responses. Clients write to it concurrently. The checker reads it while the clients are idle.
type ledger struct {
	*verdict

	// compactionMu is held during a compaction request. Lock order: compactionMu, then mu.
	compactionMu sync.Mutex

	mu sync.Mutex
	// mu guards the fields below.

	maxSeen    int64          // the highest revision in any answer
	seenIn     string         // where maxSeen came from, for error messages
	down       bool           // the server is being killed, so errors are expected
	open       map[string]*op // ops not yet found in the server's history, by ID
	writes     map[int64]*op  // acknowledged ops that made a revision, by revision
	revokes    map[int64][]*op
	reads      []readResult
	serverRuns []serverRun
	leases     map[int64]*lease
	hashes     []hash
	// compactions are in the order of their revisions.
	compactions []compaction
	cluster     uint64 // the cluster ID that every header must have
	member      uint64
	term        uint64
	clustered   bool // the test runs a cluster; set before the first request

	acks int // number of answered ops
	goal int // the value of acks at which goalReached is closed
	// goalReached is the channel that afterAcks returned. It is nil if no caller is waiting.
	goalReached chan struct{}
}

func newLedger(v *verdict) *ledger {
	return &ledger{
		verdict: v,
		open:    map[string]*op{}, writes: map[int64]*op{}, revokes: map[int64][]*op{}, leases: map[int64]*lease{},
	}
}

// begin records that an op is about to be sent.
func (l *ledger) begin(o *op) {
	l.mu.Lock()
	defer l.mu.Unlock()
	o.serverRun, o.maxSeen, o.seenIn = len(l.serverRuns)-1, l.maxSeen, l.seenIn
	l.open[o.id] = o
}

// done records an op's response.
func (l *ledger) done(o *op) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acks++
	if l.goalReached != nil && l.acks >= l.goal {
		close(l.goalReached)
		l.goalReached = nil
	}
	atLeast := o.maxSeen
	if o.changed() {
		atLeast++
	}
	if o.rev < atLeast {
		l.Violation("%v is too old: before it was sent, revision %d was reported by %s", o, o.maxSeen, o.seenIn)
	}
	l.recordSeenLocked(o.rev, o.String)
	switch {
	case o.outcome == refused:
		l.reads = append(l.reads, readResult{"the else branch of " + o.String(), o.guard.key, "", o.rev, o.found})
		if len(o.found) > 0 && o.found[0].Mod == o.guard.mod || len(o.found) == 0 && o.guard.mod == 0 {
			l.Violation("%v, but its guard holds for %v", o, o.found)
		}
	case o.revoke != 0:
		l.revokes[o.rev] = append(l.revokes[o.rev], o)
	case o.changed():
		if other := l.writes[o.rev]; other != nil {
			l.Violation("%v and %v got the same revision", other, o)
		}
		l.writes[o.rev] = o
	default:
		for _, s := range o.steps {
			l.reads = append(l.reads, readResult{"the answer to " + o.String(), s.key, s.end, o.rev, nil})
		}
	}
}

// recordRead records the result of a range request. maxSeen is the highest revision that any client had seen before the
// request. seenIn describes where maxSeen was reported.
func (l *ledger) recordRead(desc string, req *pb.RangeRequest, r *pb.RangeResponse, maxSeen int64, seenIn string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Header.Revision < maxSeen {
		l.Violation("%s of %s returned revision %d, but before it was sent, revision %d was reported by %s",
			desc, req.Key, r.Header.Revision, maxSeen, seenIn)
	}
	l.recordSeenLocked(r.Header.Revision, func() string { return fmt.Sprintf("%s of %s", desc, req.Key) })
	at := req.Revision
	if at == 0 {
		at = r.Header.Revision
	}
	if r.Count != int64(len(r.Kvs)) {
		l.Violation("%s of %s has a count of %d, but %d keys", desc, req.Key, r.Count, len(r.Kvs))
	}
	l.reads = append(l.reads, readResult{desc, string(req.Key), string(req.RangeEnd), at, itemsOf(r.Kvs)})
}

// checkHeader checks the IDs and the term in a response header.
func (l *ledger) checkHeader(h *pb.ResponseHeader) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cluster == 0 {
		l.cluster, l.member = h.ClusterId, h.MemberId
	}
	if h.ClusterId != l.cluster || h.MemberId != l.member {
		l.Violation("the ids in a header were %x and %x, now they are %x and %x", l.cluster, l.member, h.ClusterId, h.MemberId)
	}
	if h.RaftTerm < l.term && !l.clustered { // In a cluster, responses of different terms may be reordered.
		l.Violation("the term in a header was %d, now it is %d", l.term, h.RaftTerm)
	}
	l.term = h.RaftTerm
}

// maxSeenRev returns the highest revision that any client has seen.
func (l *ledger) maxSeenRev() int64 {
	rev, _ := l.maxSeenWithSource()
	return rev
}

// maxSeenWithSource is like maxSeenRev, and also describes the response or watcher that reported the revision.
func (l *ledger) maxSeenWithSource() (int64, string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.maxSeen, l.seenIn
}

// recordSeen records that a watcher has seen a revision.
func (l *ledger) recordSeen(rev int64, by string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recordSeenLocked(rev, func() string { return by })
}

func (l *ledger) recordSeenLocked(rev int64, by func() string) {
	if rev > l.maxSeen {
		l.maxSeen, l.seenIn = rev, by()
	}
}

// afterAcks returns a channel that is closed when n more ops have been answered.
func (l *ledger) afterAcks(n int) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	reached := make(chan struct{})
	if n <= 0 {
		close(reached)
		return reached
	}
	l.goal, l.goalReached = l.acks+n, reached
	return reached
}

// expectErrors records that errors are expected from now on. Call it before a kill, and call startServerRun after the
// restart.
func (l *ledger) expectErrors() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down, l.goalReached = true, nil
}

func (l *ledger) isDown() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.down
}

// recordFailure records that a request has failed. It returns true if the test has several members, because a leader
// change can then excuse the failure.
func (l *ledger) recordFailure() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.serverRuns[len(l.serverRuns)-1].hadFailure = true
	return l.clustered
}

// endServerRun records the highest revision that clients saw before the server died.
//
// REQUIRES: no client is running.
func (l *ledger) endServerRun() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.serverRuns[len(l.serverRuns)-1].maxSeen = l.maxSeen
}

func (l *ledger) startServerRun() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down = false
	l.serverRuns = append(l.serverRuns, serverRun{})
}

func (l *ledger) recordMarker(rev int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.serverRuns[len(l.serverRuns)-1].markerRev = rev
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
	of.granted, of.ttl = true, ttl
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
