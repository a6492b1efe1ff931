package crash_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// The writers use only a few keys under these prefixes, so that their writes often collide.
const (
	root       = "/"
	sharedRoot = "/crash/shared/"
	leaseRoot  = "/crash/lease/"

	writers    = 8
	ownKeys    = 10 // per writer; no other writer uses them
	sharedKeys = 15
	leaseKeys  = 12
	shortKeys  = 50      // for leases that expire
	markerKey  = "~mark" // a key name that sorts last under each prefix
)

// groupRoots has one prefix for core, and one for each default group.
var groupRoots = []string{"/crash/", "/registry/configmaps/", "/registry/events/", "/registry/leases/", "/registry/pods/"}

func ownRoot(writer int) string {
	return fmt.Sprintf("%sown/%d/", groupRoots[writer%len(groupRoots)], writer)
}

func numberedKey(folder string, n int) string { return fmt.Sprintf("%s%02d", folder, n) }

const (
	// shortTTL is the shortest TTL, in seconds, that etcd grants with its default timeouts.
	shortTTL = 2
	longTTL  = 3600 // seconds

	maxLongLeases  = 8
	maxShortLeases = 3 // for each writer, during one run of the server
)

// writer is one client during one run of the server. It sends one request at a time.
type writer struct {
	*client
	clk     clock.Clock
	number  int
	pause   time.Duration // the longest wait between two requests
	random  *rand.Rand
	library *clientv3.Client // the client that the watchers use
	watches []*checker.WatchLog

	mods        map[string]int64 // the last known mod revisions of shared keys
	leases      []*lease
	shortLeases int
}

// run sends requests until the server goes down or stop is closed. If a request fails before the test has
// killed the server, and no leader change explains the failure, run reports a violation.
func (w *writer) run(ctx context.Context, stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		default:
		}
		pause := time.Duration(w.random.Int64N(int64(w.pause) + 1))
		switch err := w.act(ctx); {
		case err == nil:
		case w.ledger.isDown() && !errors.Is(err, checker.ErrResponseMismatch):
			return
		case w.ledger.clustered && isLeaderChangeError(err):
			w.ledger.recordLeaderChange()
			pause = electionPause
		default:
			w.ledger.Violation("%s: %v", w.name, err)
			return
		}
		if pause > 0 {
			select {
			case <-w.clk.After(pause):
			case <-stop:
			}
		}
	}
}

// electionPause is how long a writer waits when there may be no leader.
const electionPause = 50 * time.Millisecond

// isLeaderChangeError reports whether err could have been caused by a change of leader.
func isLeaderChangeError(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || strings.Contains(err.Error(), "raft proposal dropped")
}

// act performs one random action: usually a write, sometimes a compaction or a read.
func (w *writer) act(ctx context.Context) error {
	type choice struct {
		weight int
		do     func(context.Context) error
	}
	choices := []choice{
		{30, w.put}, {10, w.remove}, {30, w.update}, {12, w.multiKeyTxn}, {8, w.get}, {2, w.list}, {3, w.getOld}, {1, w.watchNew},
	}
	switch w.number {
	case 0:
		choices = append(choices, choice{2, func(ctx context.Context) error { return w.compact(ctx, w.random.IntN(2) == 0) }})
	case 1:
		choices = append(choices, choice{2, w.takeHash}, choice{2, w.askProgress})
	case 2, 3:
		choices = append(choices, choice{60, w.useLease})
	}
	sum := 0
	for _, c := range choices {
		sum += c.weight
	}
	for n := w.random.IntN(sum); ; choices = choices[1:] {
		if n < choices[0].weight {
			return choices[0].do(ctx)
		}
		n -= choices[0].weight
	}
}

var padding = strings.Repeat("stone ", 3000)

// putStep returns a put of a key. Most values are small, and a few are large.
func (w *writer) putStep(key string) checker.Step {
	n := w.random.IntN(200)
	if w.random.IntN(50) == 0 {
		n = w.random.IntN(len(padding))
	}
	return checker.Step{Verb: checker.Put, Key: key, Value: padding[:n], Prev: true}
}

func deleteStep(key string) checker.Step {
	return checker.Step{Verb: checker.Delete, Key: key, Prev: true}
}

// request sends a request whose answer only the checker needs.
func (w *writer) request(ctx context.Context, q checker.Request) error {
	_, err := w.do(ctx, q)
	return err
}

func (w *writer) ownKey() string    { return numberedKey(ownRoot(w.number), w.random.IntN(ownKeys)) }
func (w *writer) sharedKey() string { return numberedKey(sharedRoot, w.random.IntN(sharedKeys)) }

func (w *writer) put(ctx context.Context) error {
	return w.request(ctx, plain(w.putStep(w.ownKey())))
}

// remove deletes a key or a range of keys. The keys need not exist.
func (w *writer) remove(ctx context.Context) error {
	s := deleteStep(w.ownKey())
	if w.random.IntN(4) == 0 {
		s.End = s.Key + "\xff"
		if w.random.IntN(2) == 0 {
			s.End = numberedKey(ownRoot(w.number), ownKeys)
		}
	}
	return w.request(ctx, plain(s))
}

// update creates, changes or deletes a shared key, as kube-apiserver does. The write succeeds only if the key is
// unchanged since this writer last saw it. Otherwise the transaction reads the key.
func (w *writer) update(ctx context.Context) error {
	key := w.sharedKey()
	s := w.putStep(key)
	if w.mods[key] != 0 && w.random.IntN(6) == 0 {
		s = deleteStep(key)
	}
	o, err := w.do(ctx, checker.Request{
		Txn:    true,
		Guards: []checker.Guard{{Key: key, Mod: w.mods[key]}},
		Then:   []checker.Step{s},
		Else:   []checker.Step{{Verb: checker.Get, Key: key}},
	})
	switch {
	case err != nil:
		return err
	case o.Succeeded && s.Verb == checker.Put:
		w.mods[key] = o.Rev
	case !o.Succeeded && len(o.Parts[0].Items) == 1:
		w.mods[key] = o.Parts[0].Items[0].Value().Mod
	default:
		w.mods[key] = 0
	}
	return nil
}

// multiKeyTxn sends a transaction of several puts and deletions, which must be applied atomically.
func (w *writer) multiKeyTxn(ctx context.Context) error {
	q := checker.Request{Txn: true}
	for _, k := range w.random.Perm(ownKeys)[:2+w.random.IntN(5)] {
		q.Then = append(q.Then, w.putStep(numberedKey(ownRoot(w.number), k)))
	}
	if w.random.IntN(2) == 0 {
		q.Then[1] = deleteStep(q.Then[1].Key)
	}
	if w.random.IntN(2) == 0 {
		q.Then = append(q.Then, w.putStep(w.sharedKey()))
	}
	return w.request(ctx, q)
}

// get reads a shared key or one of any writer, either linearizably or serializably.
func (w *writer) get(ctx context.Context) error {
	key := w.sharedKey()
	if w.random.IntN(2) == 0 {
		key = numberedKey(ownRoot(w.random.IntN(writers)), w.random.IntN(ownKeys))
	}
	q := plain(checker.Step{Verb: checker.Get, Key: key})
	q.Serializable = w.random.IntN(3) == 0
	return w.request(ctx, q)
}

func (w *writer) list(ctx context.Context) error {
	return w.request(ctx, plain(checker.Step{Verb: checker.Get, Key: root, End: clientv3.GetPrefixRangeEnd(root)}))
}

// watchNew starts a watch at the current revision, and waits for its first events or progress.
func (w *writer) watchNew(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	log := w.ledger.newWatch("a new watch of "+w.name, everything, everything, 0)
	log.Progress = true
	return w.watch(ctx, log, func(r *pb.WatchResponse) bool { return !r.Created })
}

// getOld reads at an old revision, which a concurrent compaction may remove.
func (w *writer) getOld(ctx context.Context) error {
	rev := w.randomRevision(w.ledger.compactedAtMost(), w.ledger.maxSeenRev())
	err := w.request(ctx, plain(checker.Step{Verb: checker.Get, Key: sharedRoot, End: clientv3.GetPrefixRangeEnd(sharedRoot), Rev: rev}))
	if w.isCompacted(err, rev) {
		return nil
	}
	return err
}

func (w *writer) randomRevision(low, high int64) int64 {
	low = max(low, 1)
	return low + w.random.Int64N(high-low+1)
}

// isCompacted reports whether err is a "compacted" error and a client has requested a compaction above rev.
func (w *writer) isCompacted(err error, rev int64) bool {
	return status.Code(err) == codes.OutOfRange && strings.Contains(err.Error(), "compacted") && rev < w.ledger.compactedAtMost()
}

// compact compacts at a random revision that all watchers have reached. If physical is set, it waits until the old
// versions are deleted.
func (w *writer) compact(ctx context.Context, physical bool) error {
	// Send one compaction at a time. Otherwise two could arrive out of order, and the server would refuse the one with
	// the lower revision.
	w.ledger.compactionMu.Lock()
	defer w.ledger.compactionMu.Unlock()
	// After a kill, session.verifyHistory finds the compacted revision with a watch. No watch reveals a compaction at 1.
	low := max(w.ledger.compactedAtMost()+1, checker.FirstRevision)
	high := w.ledger.maxSeenRev()
	for _, watch := range w.watches {
		high = min(high, watch.ResumeRev()-1)
	}
	if low > high {
		return nil
	}
	rev := high
	if w.random.IntN(2) == 0 {
		rev = w.randomRevision(low, high)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	w.ledger.recordCompactRequest(rev)
	r, err := w.kv.Compact(ctx, &pb.CompactionRequest{Revision: rev, Physical: physical})
	if err != nil {
		return err
	}
	w.ledger.checkHeader(r.Header)
	w.ledger.recordCompacted(rev)
	return nil
}

func (w *writer) takeHash(ctx context.Context) error {
	rev := w.randomRevision(w.ledger.compactedAtMost(), w.ledger.maxSeenRev())
	h, err := w.hash(ctx, rev)
	if w.isCompacted(err, rev) {
		return nil
	}
	if err == nil {
		w.ledger.recordHash(h)
	}
	return err
}

// askProgress requests a progress notification for all watches that use client/v3.
func (w *writer) askProgress(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return w.library.RequestProgress(ctx)
}

// useLease grants a lease, attaches keys to it, renews it, or revokes it. Some leases expire, and some outlive the
// test.
func (w *writer) useLease(ctx context.Context) error {
	if len(w.leases) == 0 || (len(w.leases) < maxLongLeases && w.random.IntN(10) == 0) {
		l := &lease{id: w.random.Int64N(1<<40) + 1, ttl: longTTL}
		if w.shortLeases < maxShortLeases && w.random.IntN(3) == 0 {
			l.ttl = shortTTL
		}
		if err := w.grant(ctx, l); err != nil {
			return err
		}
		q := plain(w.leasedPut(l))
		if l.short() {
			// A short lease may expire at any time, so use it for only one write. That write attaches a key to the
			// lease, so that the expiry appears in the history as the deletion of the key.
			w.shortLeases++
			return w.writeWithShortLease(ctx, q)
		}
		w.leases = append(w.leases, l)
		return w.request(ctx, q)
	}
	i := w.random.IntN(len(w.leases))
	l := w.leases[i]
	switch w.random.IntN(12) {
	case 0:
		w.leases = append(w.leases[:i:i], w.leases[i+1:]...)
		w.ledger.recordRevokeRequest(l)
		if err := w.request(ctx, checker.Request{Revoke: l.id}); err != nil {
			return err
		}
		w.ledger.recordRevoked(l)
		return nil
	case 1:
		return w.keepAlive(ctx, l)
	default:
		q := plain(w.leasedPut(l))
		if w.random.IntN(4) == 0 {
			other := w.leasedPut(w.leases[w.random.IntN(len(w.leases))])
			if other.Key != q.Then[0].Key {
				q.Txn = true
				q.Then = append(q.Then, other)
			}
		}
		return w.request(ctx, q)
	}
}

// leasedPut returns a put that attaches a key to l. The put detaches the key from any previous lease.
func (w *writer) leasedPut(l *lease) checker.Step {
	key := numberedKey(leaseRoot, w.random.IntN(leaseKeys))
	if l.short() {
		key = numberedKey(leaseRoot+"short/", w.random.IntN(shortKeys))
	}
	s := w.putStep(key)
	s.Lease = l.id
	return s
}

// writeWithShortLease ignores "lease not found". On a slow machine a short lease may expire before the write. The
// checker makes sure that its TTL had passed.
func (w *writer) writeWithShortLease(ctx context.Context, q checker.Request) error {
	o, err := w.do(ctx, q)
	if strings.Contains(o.Failure, checker.LeaseNotFound) {
		return nil
	}
	return err
}
