package outage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
)

// writeTimeout is the timeout of one write.
const writeTimeout = 5 * time.Second

// load describes the clients: how many run concurrently, and the longest pause between two writes of a client.
type load struct {
	clients int
	pause   time.Duration
}

// keyPrefixes has one prefix for each default group, and one for core.
var keyPrefixes = []string{"/registry/configmaps/", "/registry/events/", "/registry/leases/", "/registry/pods/", "core/"}

// ledger maps the key of every acknowledged write to its revision. Each key is written once, and its value equals
// the key.
type ledger struct {
	mu      sync.Mutex // guards the fields below; no other lock is taken while it is held
	written map[string]int64
	// goal is the number of acknowledged writes that a caller is waiting for.
	goal int
	// goalReached is closed when len(written) reaches goal. It is nil if no caller is waiting.
	goalReached chan struct{}
}

func (l *ledger) add(key string, revision int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.written[key] = revision
	if l.goalReached != nil && len(l.written) >= l.goal {
		close(l.goalReached)
		l.goalReached = nil
	}
}

// afterWrites returns a channel that is closed when n more writes have been acknowledged. One caller at a time may
// wait.
func (l *ledger) afterWrites(n int) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	reached := make(chan struct{})
	l.goal, l.goalReached = len(l.written)+n, reached
	if n == 0 {
		close(reached)
		l.goalReached = nil
	}
	return reached
}

// missing returns the acknowledged keys that are absent from the given map, or have a different revision there.
func (l *ledger) missing(stored map[string]int64) (keys []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, revision := range l.written {
		if stored[key] != revision {
			keys = append(keys, key)
		}
	}
	return keys
}

// startWriters starts clients that write until stop is called. stop waits for them.
func (l *ledger) startWriters(ctx context.Context, clk clock.Clock, members etcdclient.Admin, seed uint64, load load) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	for c := range load.clients {
		all.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(c)))
			for i := 0; ctx.Err() == nil; i++ {
				key := fmt.Sprintf("%s%d-%06d", keyPrefixes[rng.IntN(len(keyPrefixes))], c, i)
				bounded, cancel := context.WithTimeout(ctx, writeTimeout)
				r, err := pb.NewKVClient(members[rng.IntN(len(members))]).Put(bounded, &pb.PutRequest{Key: []byte(key), Value: []byte(key)})
				cancel()
				wait := time.Duration(rng.Int64N(int64(load.pause) + 1))
				if err == nil {
					l.add(key, r.Header.Revision)
				} else {
					wait = pollInterval // The member may be down.
				}
				if wait > 0 {
					select {
					case <-clk.After(wait):
					case <-ctx.Done():
					}
				}
			}
		})
	}
	return func() {
		cancel()
		all.Wait()
	}
}
