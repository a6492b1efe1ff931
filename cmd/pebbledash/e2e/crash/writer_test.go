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

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// The writers use only a few keys under these prefixes, so that their writes often collide.
const (
	root       = "/crash/"
	sharedRoot = root + "shared/"
	leaseRoot  = root + "lease/"

	writers    = 8
	ownKeys    = 10 // per writer; no other writer uses them
	sharedKeys = 15
	leaseKeys  = 12
	shortKeys  = 50      // for leases that expire
	markerKey  = "~mark" // a key name that sorts last under each prefix
)

func ownRoot(writer int) string { return fmt.Sprintf("%sown/%d/", root, writer) }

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
	name    string // the prefix of its ops' IDs
	random  *rand.Rand
	library *clientv3.Client // the client that the watchers use
	watches []*watcher

	sent        int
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
		err := w.act(ctx)
		switch {
		case err == nil:
			continue
		case !errors.Is(err, errResponseMismatch) && !w.ledger.isDown() && isLeaderChangeError(err) && w.ledger.recordFailure():
			select {
			case <-w.clk.After(electionPause):
				continue
			case <-stop:
			}
		case errors.Is(err, errResponseMismatch) || !w.ledger.isDown():
			w.ledger.Violation("writer %s: %v", w.name, err)
		}
		return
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

// op returns an empty op with a new ID.
func (w *writer) op() *op {
	w.sent++
	return &op{id: fmt.Sprintf("%s.%d", w.name, w.sent)}
}

var padding = strings.Repeat("stone ", 3000)

// value returns a value for an op. Most values are small, and a few are large.
func (w *writer) value(o *op) string {
	n := w.random.IntN(200)
	if w.random.IntN(50) == 0 {
		n = w.random.IntN(len(padding))
	}
	return o.id + idSeparator + padding[:n]
}

func (w *writer) ownKey() string    { return numberedKey(ownRoot(w.number), w.random.IntN(ownKeys)) }
func (w *writer) sharedKey() string { return numberedKey(sharedRoot, w.random.IntN(sharedKeys)) }

func (w *writer) put(ctx context.Context) error {
	o := w.op()
	o.steps = []step{{key: w.ownKey(), value: w.value(o)}}
	return w.write(ctx, o)
}

// remove deletes a key or a range of keys. The keys need not exist.
func (w *writer) remove(ctx context.Context) error {
	o := w.op()
	s := step{remove: true, key: w.ownKey()}
	if w.random.IntN(4) == 0 {
		s.end = s.key + "\xff"
		if w.random.IntN(2) == 0 {
			s.end = numberedKey(ownRoot(w.number), ownKeys)
		}
	}
	o.steps = []step{s}
	return w.write(ctx, o)
}

// update creates, changes or deletes a shared key, as kube-apiserver does. The write succeeds only if the key is
// unchanged since this writer last saw it.
func (w *writer) update(ctx context.Context) error {
	o := w.op()
	key := w.sharedKey()
	o.guard = &guard{key: key, mod: w.mods[key]}
	s := step{key: key, value: w.value(o)}
	if o.guard.mod != 0 && w.random.IntN(6) == 0 {
		s = step{remove: true, key: key}
	}
	o.steps = []step{s}
	if err := w.write(ctx, o); err != nil {
		return err
	}
	switch {
	case o.outcome == refused && len(o.found) == 1:
		w.mods[key] = o.found[0].Mod
	case o.outcome == refused || s.remove:
		w.mods[key] = 0
	default:
		w.mods[key] = o.rev
	}
	return nil
}

// multiKeyTxn sends a transaction of several puts and deletions, which must be applied atomically.
func (w *writer) multiKeyTxn(ctx context.Context) error {
	o := w.op()
	keys := w.random.Perm(ownKeys)[:2+w.random.IntN(5)]
	for _, k := range keys {
		o.steps = append(o.steps, step{key: numberedKey(ownRoot(w.number), k), value: w.value(o)})
	}
	if w.random.IntN(2) == 0 {
		o.steps[1] = step{remove: true, key: o.steps[1].key}
	}
	if w.random.IntN(2) == 0 {
		o.steps = append(o.steps, step{key: w.sharedKey(), value: w.value(o)})
	}
	return w.write(ctx, o)
}

// get reads a key, either linearizably or serializably.
func (w *writer) get(ctx context.Context) error {
	req := &pb.RangeRequest{Key: []byte(w.sharedKey()), Serializable: w.random.IntN(3) == 0}
	desc := "a get"
	if req.Serializable {
		desc = "a serializable get"
	}
	_, err := w.read(ctx, desc, req)
	return err
}

func (w *writer) list(ctx context.Context) error {
	_, err := w.read(ctx, "a list", &pb.RangeRequest{Key: []byte(root), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(root))})
	return err
}

// watchNew starts a watch at the current revision, and checks two things. The watch must not begin below any
// revision that the member has already reported. It must deliver only events after the revision at which it
// begins.
func (w *writer) watchNew(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	maxSeen, seenIn := w.ledger.maxSeenWithSource()
	stream, err := openWatch(ctx, w.conn, &pb.WatchCreateRequest{
		Key: []byte(everything), RangeEnd: []byte(everything), ProgressNotify: true,
	})
	if err != nil {
		return err
	}
	r, err := stream.Recv()
	if err != nil {
		return err
	}
	began := r.Header.Revision
	if !r.Created || began < maxSeen {
		w.ledger.Violation("a new watch begins at revision %d, but before it was created, revision %d was reported by %s", began, maxSeen, seenIn)
	}
	if r, err = stream.Recv(); err != nil {
		return err
	}
	if len(r.Events) > 0 && r.Events[0].Kv.ModRevision <= began {
		w.ledger.Violation("a new watch that begins at revision %d received revision %d", began, r.Events[0].Kv.ModRevision)
	}
	return nil
}

// getOld reads at an old revision, which a concurrent compaction may remove.
func (w *writer) getOld(ctx context.Context) error {
	rev := w.randomRevision(w.ledger.compactedAtMost(), w.ledger.maxSeenRev())
	_, err := w.read(ctx, "a get at a revision", &pb.RangeRequest{
		Key: []byte(sharedRoot), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(sharedRoot)), Revision: rev,
	})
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
	low, high := w.ledger.compactedAtMost()+1, w.ledger.maxSeenRev()
	for _, watch := range w.watches {
		high = min(high, watch.reachedRev())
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
	if len(w.leases) == 0 || len(w.leases) < maxLongLeases && w.random.IntN(10) == 0 {
		l := &lease{id: w.random.Int64N(1<<40) + 1, ttl: longTTL, requestedAt: w.clk.Now()}
		if w.shortLeases < maxShortLeases && w.random.IntN(3) == 0 {
			l.ttl = shortTTL
		}
		if err := w.grant(ctx, l); err != nil {
			return err
		}
		o := w.op()
		o.steps = []step{w.leasedPut(o, l)}
		if l.short() {
			// A short lease may expire at any time, so use it for only one write. That write attaches a key to the
			// lease, so that the expiry appears in the history as the deletion of the key.
			w.shortLeases++
			return w.writeWithShortLease(ctx, o)
		}
		w.leases = append(w.leases, l)
		return w.write(ctx, o)
	}
	i := w.random.IntN(len(w.leases))
	l := w.leases[i]
	o := w.op()
	switch w.random.IntN(12) {
	case 0:
		w.leases = append(w.leases[:i:i], w.leases[i+1:]...)
		o.revoke = l.id
		w.ledger.recordRevokeRequest(l)
		if err := w.write(ctx, o); err != nil {
			return err
		}
		w.ledger.recordRevoked(l)
		return nil
	case 1:
		return w.keepAlive(ctx, l)
	default:
		o.steps = []step{w.leasedPut(o, l)}
		if w.random.IntN(4) == 0 {
			other := w.leasedPut(o, w.leases[w.random.IntN(len(w.leases))])
			if other.key != o.steps[0].key {
				o.steps = append(o.steps, other)
			}
		}
		return w.write(ctx, o)
	}
}

// leasedPut returns a put that attaches a key to l. The put detaches the key from any previous lease.
func (w *writer) leasedPut(o *op, l *lease) step {
	key := numberedKey(leaseRoot, w.random.IntN(leaseKeys))
	if l.short() {
		key = numberedKey(leaseRoot+"short/", w.random.IntN(shortKeys))
	}
	return step{key: key, value: w.value(o), lease: l.id}
}

// writeWithShortLease is like write, but ignores "lease not found". On a slow machine a short lease may expire before
// the write.
func (w *writer) writeWithShortLease(ctx context.Context, o *op) error {
	err := w.write(ctx, o)
	if status.Code(err) == codes.NotFound && strings.Contains(err.Error(), "lease not found") {
		return nil
	}
	return err
}
