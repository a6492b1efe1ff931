package member

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
)

// readiness decides when a starting member is ready to serve.
type readiness struct {
	env      *node.Env
	replicas *replica.Set
	promises *link.Promises

	// firstPromise is the revision of the first promise from core's leader, or 0. The member has caught up once it
	// reaches this revision.
	firstPromise atomic.Int64
	// wasSequencer is set once this member has been the sequencer.
	wasSequencer atomic.Bool
	// published is set once the cluster has recorded this member's name and client URLs.
	published  atomic.Bool
	ready      chan struct{}
	closeReady sync.Once
}

func newReadiness(env *node.Env, replicas *replica.Set, promises *link.Promises) *readiness {
	return &readiness{env: env, replicas: replicas, promises: promises, ready: make(chan struct{})}
}

// Ready returns a channel that is closed once the member is ready. A ready member has caught up with a sequencer, and
// has published its name and client URLs.
func (m *Member) Ready() <-chan struct{} { return m.readiness.ready }

// update marks the member as ready once the member has both caught up and published its name and client URLs.
func (rd *readiness) update() {
	if rd.firstPromise.Load() == 0 {
		// The promise may have arrived before its sender was known to lead.
		rd.firstPromise.CompareAndSwap(0, rd.promises.CurrentClosed())
	}
	first := rd.firstPromise.Load()
	current := rd.wasSequencer.Load() || (first > 0 && rd.replicas.Line.Closed() >= first)
	if current && rd.published.Load() && rd.env.StopCtx().Err() == nil {
		rd.closeReady.Do(func() { close(rd.ready) })
	}
}

func (rd *readiness) isReady() bool {
	select {
	case <-rd.ready:
		return true
	default:
		return false
	}
}

// wait blocks until the member is ready.
func (rd *readiness) wait(ctx context.Context) error {
	if rd.isReady() {
		return nil
	}
	select {
	case <-rd.ready:
		return nil
	case <-rd.env.StopCtx().Done():
		return group.ErrStopped
	case <-ctx.Done():
		return ctx.Err()
	}
}
