package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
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
		if o.outcome == answered {
			w.learn(o)
		} else {
			wait += failurePause
		}
		select {
		case <-w.recorder.clk.After(wait):
		case <-stop:
			return
		}
		if !w.recorder.await(stop) {
			return
		}
	}
}

// learn keeps the parts of a response that later requests need.
func (w *worker) learn(o *op) {
	w.seen = max(w.seen, o.rev)
	if o.grant {
		w.leases = append(w.leases, o.lease)
	}
	for i, s := range o.branch(o.succeeded) {
		switch s.verb {
		case put:
			w.mods[s.key] = o.rev
		case remove:
			delete(w.mods, s.key)
		case get:
			if s.end == "" && s.rev == 0 {
				w.mods[s.key] = 0
			}
			for _, item := range o.parts[i].items {
				if s.rev == 0 {
					w.mods[item.Value().Key] = item.Value().Mod
				}
			}
		}
	}
}

// request returns the next request.
func (w *worker) request() request {
	choices := []struct {
		weight int
		make   func() request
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

func (w *worker) putStep(key string) step { return step{verb: put, key: key, value: w.filler()} }

func (w *worker) put() request {
	s := w.putStep(w.key())
	s.prev = w.oneIn(2)
	return request{then: []step{s}}
}

func (w *worker) remove() request {
	return request{then: []step{{verb: remove, key: w.key(), prev: true}}}
}

// update returns a compare-and-swap transaction like kube-apiserver's. The transaction puts or deletes a key, provided
// that the key is unchanged since the worker last saw it. Otherwise the transaction reads the key.
func (w *worker) update() request {
	key := w.key()
	q := request{txn: true, guards: []guard{{key, w.mods[key]}}, otherwise: []step{{verb: get, key: key}}}
	if w.mods[key] != 0 && w.oneIn(5) {
		q.then = []step{{verb: remove, key: key}}
	} else {
		q.then = []step{w.putStep(key)}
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
func (w *worker) multiGroupTxn() request {
	q := request{txn: true}
	for i, prefix := range w.randomPrefixes() {
		key := numberedKey(prefix, w.random.IntN(sharedKeys))
		if i < 2 && w.oneIn(2) {
			q.guards = append(q.guards, guard{key, w.mods[key]})
			q.otherwise = append(q.otherwise, step{verb: get, key: key})
		}
		if i > 0 && w.oneIn(5) {
			q.then = append(q.then, step{verb: remove, key: key, prev: w.oneIn(2)})
		} else {
			s := w.putStep(key)
			s.prev = w.oneIn(2)
			q.then = append(q.then, s)
		}
	}
	if w.oneIn(2) {
		q.then = append(q.then, step{verb: get, key: registry, end: clientv3.GetPrefixRangeEnd(registry)})
	}
	return q
}

// multiGroupRead returns a transaction that reads keys of several groups.
func (w *worker) multiGroupRead() request {
	q := request{txn: true}
	for _, prefix := range w.randomPrefixes() {
		if w.oneIn(2) {
			q.then = append(q.then, step{verb: get, key: numberedKey(prefix, w.random.IntN(sharedKeys))})
		} else {
			q.then = append(q.then, step{verb: get, key: prefix, end: clientv3.GetPrefixRangeEnd(prefix)})
		}
	}
	return q
}

func (w *worker) get() request {
	if w.oneIn(4) { // Reading a resource's root key makes the resource's watches report their progress.
		prefix := w.prefix()
		return request{then: []step{{verb: get, key: prefix[:len(prefix)-1]}}}
	}
	return request{then: []step{{verb: get, key: w.key()}}, serializable: w.oneIn(4)}
}

func (w *worker) list() request {
	prefix := w.prefix()
	return request{then: []step{{verb: get, key: prefix, end: clientv3.GetPrefixRangeEnd(prefix), limit: w.random.Int64N(6)}}, serializable: w.oneIn(4)}
}

// listAll returns a read of a range that spans several groups.
func (w *worker) listAll() request {
	s := step{verb: get, key: registry, end: clientv3.GetPrefixRangeEnd(registry)}
	if w.oneIn(3) {
		s = step{verb: get, key: numberedKey(prefixes[1], 4), end: numberedKey(prefixes[3], 4)}
	}
	return request{then: []step{s}}
}

// readOldRevision returns a read at a recent past revision.
func (w *worker) readOldRevision() request {
	q := w.listAll()
	if w.oneIn(2) {
		q = w.get()
		q.serializable = false
	}
	if w.seen > 1 {
		q.then[0].rev = max(1, w.seen-w.random.Int64N(maxAge))
	}
	return q
}

// removeRange returns a deletion of a range of keys, which sometimes spans several prefixes.
func (w *worker) removeRange() request {
	prefix := w.prefix()
	n := w.random.IntN(sharedKeys)
	s := step{verb: remove, key: numberedKey(prefix, n), end: numberedKey(prefix, n+3), prev: w.oneIn(2)}
	if w.oneIn(6) {
		s.key, s.end = numberedKey(prefixes[0], 6), numberedKey(prefixes[2], 2)
	}
	return request{then: []step{s}}
}

// useLease returns a request that grants a lease, attaches keys of several groups to a lease, or revokes a lease.
func (w *worker) useLease() request {
	if len(w.leases) == 0 || len(w.leases) < maxLeases && w.oneIn(4) {
		return request{grant: true}
	}
	i := w.random.IntN(len(w.leases))
	id := w.leases[i]
	if w.oneIn(6) {
		w.leases = append(w.leases[:i:i], w.leases[i+1:]...)
		return request{revoke: id}
	}
	q := request{txn: true}
	for _, prefix := range w.randomPrefixes() {
		s := w.putStep(leasedKey(prefix, w.random.IntN(leasedKeys)))
		s.lease = id
		q.then = append(q.then, s)
	}
	if w.oneIn(2) {
		q.txn, q.then = false, q.then[:1]
	}
	return q
}
