package call

import (
	"context"
	"runtime"
	"time"
)

// An answer of unknown size is dropped if its claim cannot grow, and is built again with a larger one. In a crowd, each
// attempt would fail because of the others, and all calls would reach their true size last. So a call that has dropped
// work waits for a turn, and keeps it until it has its answer. Those with a turn find the memory that the others have left.

const (
	// numTurnQueues is the number of queues over which the flows are spread. So a resource rarely waits for another.
	numTurnQueues = 64
	// maxTurnWait is how long a call waits for its turn. It is kube-apiserver's timeout for a request.
	maxTurnWait = time.Minute
)

// turns holds a semaphore for each queue.
type turns [numTurnQueues]chan struct{}

func newTurns() (t turns) {
	for i := range t {
		t[i] = make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1))
	}
	return t
}

// awaitTurn gives back what the claim holds, and waits until the call has a turn. It reports whether it has.
func (c *Claim) awaitTurn(ctx context.Context) bool {
	if c.turn.Load() != nil {
		return true
	}
	c.Resize(0)
	c.claims.budget.CountQueued(1)
	defer c.claims.budget.CountQueued(-1)
	bounded, cancel := context.WithTimeout(ctx, maxTurnWait)
	defer cancel()
	queue := &c.claims.turns[c.Flow()%numTurnQueues]
	select {
	case *queue <- struct{}{}:
	case <-bounded.Done():
		return false
	}
	c.turn.Store(queue)
	if c.hasEnded.Load() {
		c.EndTurn()
	}
	return true
}

// EndTurn lets the next call of a crowd run. A call that sends its answer in parts must call it first, because its client may
// be slow. The end of a call ends its turn too.
func (c *Claim) EndTurn() {
	if queue := c.turn.Swap(nil); queue != nil {
		<-*queue
	}
}
