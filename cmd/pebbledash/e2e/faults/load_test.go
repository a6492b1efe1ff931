package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
)

// prefixes are the key prefixes that the workers use. Each prefix has few keys, so that workers often collide.
var prefixes = []string{"/registry/configmaps/", "/registry/events/", "/registry/leases/", "/registry/pods/", "plain/"}

const (
	registry = "/registry/"

	sharedKeys = 8 // per prefix
	leasedKeys = 4 // per prefix
	maxLeases  = 2 // per worker

	// maxRequestPause is the longest wait between two requests of a worker. It keeps the load low enough for three
	// members on two cores.
	maxRequestPause = 12 * time.Millisecond
	// failurePause is the additional wait after a failed request.
	failurePause = 40 * time.Millisecond

	maxAge = 60 // how many revisions back a read of a past revision may go
)

func numberedKey(prefix string, n int) string { return fmt.Sprintf("%sk%02d", prefix, n) }
func leasedKey(prefix string, n int) string   { return fmt.Sprintf("%sleased%02d", prefix, n) }

// worker is a client that sends one random request after another.
type worker struct {
	*client
	random *rand.Rand

	mods   map[string]int64 // the last known mod revisions of shared keys
	seen   int64            // the newest revision in any response to this worker
	leases []int64
}

func newWorker(c *client, seed, number uint64) *worker {
	return &worker{client: c, random: rand.New(rand.NewPCG(seed, number)), mods: map[string]int64{}}
}

// run sends requests until stop is closed.
func (w *worker) run(ctx context.Context, stop <-chan struct{}) {
	for {
		o := w.do(ctx, w.request())
		wait := time.Duration(w.random.Int64N(int64(maxRequestPause)))
		if o.Outcome == checker.Answered {
			w.learn(o)
		} else {
			wait += failurePause
		}
		select {
		case <-w.recorder.clk.After(wait):
		case <-stop:
			return
		}
	}
}

// learn keeps the parts of a response that later requests need.
func (w *worker) learn(o *checker.Op) {
	w.seen = max(w.seen, o.Rev)
	if o.Grant != 0 {
		w.leases = append(w.leases, o.Lease)
	}
	for i, s := range o.Branch(o.Succeeded) {
		switch s.Verb {
		case checker.Put:
			w.mods[s.Key] = o.Rev
		case checker.Delete:
			delete(w.mods, s.Key)
		case checker.Get:
			if s.End == "" && s.Rev == 0 {
				w.mods[s.Key] = 0
			}
			for _, item := range o.Parts[i].Items {
				if s.Rev == 0 {
					w.mods[item.Value().Key] = item.Value().Mod
				}
			}
		}
	}
}

// request returns the next request.
func (w *worker) request() checker.Request {
	choices := []struct {
		weight int
		make   func() checker.Request
	}{
		{16, w.put},
		{3, w.remove},
		{34, w.update},
		{8, w.multiGroupTxn},
		{6, w.multiGroupRead},
		{12, w.get},
		{4, w.list},
		{4, w.listAll},
		{6, w.readOldRevision},
		{3, w.removeRange},
		{8, w.useLease},
	}
	sum := 0
	for _, c := range choices {
		sum += c.weight
	}
	n := w.random.IntN(sum)
	for _, c := range choices {
		if n < c.weight {
			return c.make()
		}
		n -= c.weight
	}
	panic("unreachable")
}

func (w *worker) prefix() string { return prefixes[w.random.IntN(len(prefixes))] }
func (w *worker) key() string    { return numberedKey(w.prefix(), w.random.IntN(sharedKeys)) }

// oneIn returns true with a probability of 1/n.
func (w *worker) oneIn(n int) bool { return w.random.IntN(n) == 0 }

// filler returns a value of random length.
func (w *worker) filler() string { return strings.Repeat("pebble ", w.random.IntN(24)) }

func (w *worker) putStep(key string) checker.Step {
	return checker.Step{Verb: checker.Put, Key: key, Value: w.filler()}
}

func (w *worker) put() checker.Request {
	s := w.putStep(w.key())
	s.Prev = w.oneIn(2)
	return checker.Request{Then: []checker.Step{s}}
}

func (w *worker) remove() checker.Request {
	return checker.Request{Then: []checker.Step{{Verb: checker.Delete, Key: w.key(), Prev: true}}}
}

// update returns a compare-and-swap transaction like kube-apiserver's. The transaction puts or deletes a key, provided
// that the key is unchanged since the worker last saw it. Otherwise the transaction reads the key.
func (w *worker) update() checker.Request {
	key := w.key()
	q := checker.Request{Txn: true, Guards: []checker.Guard{{Key: key, Mod: w.mods[key]}}, Else: []checker.Step{{Verb: checker.Get, Key: key}}}
	if w.mods[key] != 0 && w.oneIn(5) {
		q.Then = []checker.Step{{Verb: checker.Delete, Key: key}}
	} else {
		q.Then = []checker.Step{w.putStep(key)}
	}
	return q
}

// randomPrefixes returns two to four different prefixes.
func (w *worker) randomPrefixes() []string {
	var chosen []string
	for _, i := range w.random.Perm(len(prefixes))[:2+w.random.IntN(3)] {
		chosen = append(chosen, prefixes[i])
	}
	return chosen
}

// multiGroupTxn returns a transaction that changes keys of several groups, sometimes with guards and a read.
func (w *worker) multiGroupTxn() checker.Request {
	q := checker.Request{Txn: true}
	for i, prefix := range w.randomPrefixes() {
		key := numberedKey(prefix, w.random.IntN(sharedKeys))
		if i < 2 && w.oneIn(2) {
			q.Guards = append(q.Guards, checker.Guard{Key: key, Mod: w.mods[key]})
			q.Else = append(q.Else, checker.Step{Verb: checker.Get, Key: key})
		}
		if i > 0 && w.oneIn(5) {
			q.Then = append(q.Then, checker.Step{Verb: checker.Delete, Key: key, Prev: w.oneIn(2)})
		} else {
			s := w.putStep(key)
			s.Prev = w.oneIn(2)
			q.Then = append(q.Then, s)
		}
	}
	if w.oneIn(2) {
		q.Then = append(q.Then, checker.Step{Verb: checker.Get, Key: registry, End: clientv3.GetPrefixRangeEnd(registry)})
	}
	return q
}

// multiGroupRead returns a transaction that reads keys of several groups.
func (w *worker) multiGroupRead() checker.Request {
	q := checker.Request{Txn: true}
	for _, prefix := range w.randomPrefixes() {
		if w.oneIn(2) {
			q.Then = append(q.Then, checker.Step{Verb: checker.Get, Key: numberedKey(prefix, w.random.IntN(sharedKeys))})
		} else {
			q.Then = append(q.Then, checker.Step{Verb: checker.Get, Key: prefix, End: clientv3.GetPrefixRangeEnd(prefix)})
		}
	}
	return q
}

func (w *worker) get() checker.Request {
	if w.oneIn(4) { // Reading a resource's root key makes the resource's watches report their progress.
		prefix := w.prefix()
		return checker.Request{Then: []checker.Step{{Verb: checker.Get, Key: prefix[:len(prefix)-1]}}}
	}
	return checker.Request{Then: []checker.Step{{Verb: checker.Get, Key: w.key()}}, Serializable: w.oneIn(4)}
}

func (w *worker) list() checker.Request {
	prefix := w.prefix()
	return checker.Request{Then: []checker.Step{{Verb: checker.Get, Key: prefix, End: clientv3.GetPrefixRangeEnd(prefix), Limit: w.random.Int64N(6)}}, Serializable: w.oneIn(4)}
}

// listAll returns a read of a range that spans several groups.
func (w *worker) listAll() checker.Request {
	s := checker.Step{Verb: checker.Get, Key: registry, End: clientv3.GetPrefixRangeEnd(registry)}
	if w.oneIn(3) {
		s = checker.Step{Verb: checker.Get, Key: numberedKey(prefixes[1], 4), End: numberedKey(prefixes[3], 4)}
	}
	return checker.Request{Then: []checker.Step{s}}
}

// readOldRevision returns a read at a recent past revision.
func (w *worker) readOldRevision() checker.Request {
	q := w.listAll()
	if w.oneIn(2) {
		q = w.get()
		q.Serializable = false
	}
	if w.seen > 1 {
		q.Then[0].Rev = max(1, w.seen-w.random.Int64N(maxAge))
	}
	return q
}

// removeRange returns a deletion of a range of keys, which sometimes spans several prefixes.
func (w *worker) removeRange() checker.Request {
	prefix := w.prefix()
	n := w.random.IntN(sharedKeys)
	s := checker.Step{Verb: checker.Delete, Key: numberedKey(prefix, n), End: numberedKey(prefix, n+3), Prev: w.oneIn(2)}
	if w.oneIn(6) {
		s.Key = numberedKey(prefixes[0], 6)
		s.End = numberedKey(prefixes[2], 2)
	}
	return checker.Request{Then: []checker.Step{s}}
}

// useLease returns a request that grants a lease, attaches keys of several groups to a lease, or revokes a lease.
func (w *worker) useLease() checker.Request {
	if len(w.leases) == 0 || (len(w.leases) < maxLeases && w.oneIn(4)) {
		return checker.Request{Grant: leaseTTL}
	}
	i := w.random.IntN(len(w.leases))
	id := w.leases[i]
	if w.oneIn(6) {
		w.leases = append(w.leases[:i:i], w.leases[i+1:]...)
		return checker.Request{Revoke: id}
	}
	q := checker.Request{Txn: true}
	for _, prefix := range w.randomPrefixes() {
		s := w.putStep(leasedKey(prefix, w.random.IntN(leasedKeys)))
		s.Lease = id
		q.Then = append(q.Then, s)
	}
	if w.oneIn(2) {
		q.Txn = false
		q.Then = q.Then[:1]
	}
	return q
}
