package turn

import (
	"context"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"

	"github.com/pebbledash/pebbledash/storage/revline"
)

// MaxWaiting bounds the calls that wait in one Queue.
const MaxWaiting = 1000

// callBytes estimates the memory of a call beside its answer.
const callBytes = 32 << 10

// Config configures a Queue. Only Turns is required.
type Config struct {
	// Turns is the number of calls that run at a time.
	Turns int
	// Reserve waits for ClaimBytes of the memory for requests; see service.Base.Reserve.
	Reserve    func(ctx context.Context, bytes int) (release func(), err error)
	ClaimBytes int
	// MaxUnsentBytes bounds the answers that wait for their readers. [Queue.Answer] requires it.
	MaxUnsentBytes int
	// Stopping ends all waits when it is closed.
	Stopping <-chan struct{}
	// ReadIndex is member.Member.ReadIndex. Without it, [Queue.AwaitLeader] does nothing.
	ReadIndex func(context.Context) (revision int64, err error)
	// Registerer gets the queue's metrics. Name is the value of their label "queue".
	Registerer prometheus.Registerer
	Name       string
}

// A Queue hands out turns.
type Queue struct {
	cfg Config
	// running has a token for each call that has its turn.
	running    chan struct{}
	numWaiting atomic.Int32
	unsent     *semaphore.Weighted
	// unsentBytes is the used part of Queue.unsent.
	unsentBytes atomic.Int64
}

// NewQueue returns a Queue whose turns are all free.
func NewQueue(cfg Config) *Queue {
	q := &Queue{cfg: cfg, running: make(chan struct{}, cfg.Turns), unsent: semaphore.NewWeighted(int64(cfg.MaxUnsentBytes))}
	q.register()
	return q
}

// memoryKey marks the context of a call whose turn has claimed memory.
type memoryKey struct{}

// HasMemory reports whether ctx belongs to a turn that has claimed memory.
func HasMemory(ctx context.Context) bool { return ctx.Value(memoryKey{}) != nil }

// AwaitLeader waits for a read index, and returns a context whose linearizable reads use it. Call it before the turn. The call
// counts as waiting meanwhile.
func (q *Queue) AwaitLeader(ctx context.Context) (context.Context, error) {
	if q.cfg.ReadIndex == nil || revline.ReadIndexOf(ctx) > 0 {
		return ctx, nil
	}
	defer q.numWaiting.Add(-1)
	if q.numWaiting.Add(1) > MaxWaiting {
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	revision, err := q.cfg.ReadIndex(ctx)
	if err != nil {
		return nil, err
	}
	return revline.WithReadIndex(ctx, revision), nil
}

// Take waits for a turn and its memory, unless ctx has both. The caller must call done afterwards. The error is that of ctx,
// or a gRPC status.
func (q *Queue) Take(ctx context.Context) (_ context.Context, done func(), err error) {
	if HasMemory(ctx) {
		return ctx, func() {}, nil
	}
	if err := q.wait(ctx); err != nil {
		return nil, nil, err
	}
	if q.cfg.Reserve == nil {
		return ctx, func() { <-q.running }, nil
	}
	release, err := q.cfg.Reserve(ctx, q.cfg.ClaimBytes)
	done = func() {
		release()
		<-q.running
	}
	if err != nil {
		done()
		return nil, nil, err
	}
	return context.WithValue(ctx, memoryKey{}, true), done, nil
}

func (q *Queue) wait(ctx context.Context) error {
	defer q.numWaiting.Add(-1)
	if q.numWaiting.Add(1) > MaxWaiting {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	select {
	case q.running <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-q.cfg.Stopping:
		return rpctypes.ErrGRPCStopped
	}
}

// Answer calls build in a turn. build returns the memory of its answer. The turn ends when the answer fits beside the other
// unsent ones. The caller then sends the answer, and calls sent. After an error it must drop the answer.
func (q *Queue) Answer(ctx context.Context, build func(context.Context) (bytes int)) (sent func(), err error) {
	ctx, done, err := q.Take(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	// One slow reader of a huge answer must leave room for the others.
	bytes := int64(min(build(ctx)+callBytes, q.cfg.MaxUnsentBytes/4*3))
	if err := q.unsent.Acquire(ctx, bytes); err != nil {
		return nil, err
	}
	q.unsentBytes.Add(bytes)
	return func() {
		q.unsentBytes.Add(-bytes)
		q.unsent.Release(bytes)
	}, nil
}
