package link

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/records"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// Sequencer sends RPCs to the sequencer, which may be this member or another. An RPC waits while there is no
// sequencer.
type Sequencer struct {
	env      *node.Env
	replicas *replica.Set
	network  *Network
	records  *records.Cache
	local    *sequencer.Sequencer
	serve    ServeFunc

	isLocal atomic.Bool
	changed node.Notifier
	points  pointQueue
	// confirming holds a token for each call in [Sequencer.Confirm].
	confirming chan struct{}
	// pollers holds a token for each refused request that waits for its next attempt. The other ones wait for a token.
	pollers chan struct{}
	// answered is notified when a sequencer answers a request while others wait.
	answered node.Notifier
}

// A ServeFunc answers a call to the sequencer.
type ServeFunc func(ctx context.Context, method byte, payload []byte) ([]byte, error)

// NewSequencer returns a link to the sequencer. While this member has that role, local does its work, and serve answers
// the calls.
func NewSequencer(
	env *node.Env, replicas *replica.Set, network *Network, records *records.Cache, local *sequencer.Sequencer, serve ServeFunc,
) *Sequencer {
	return &Sequencer{
		env: env, replicas: replicas, network: network, records: records, local: local, serve: serve,
		confirming: make(chan struct{}, maxConfirming), pollers: make(chan struct{}, maxPollers),
	}
}

// Local returns this member's own sequencer, which is idle while another member has the role.
func (sl *Sequencer) Local() *sequencer.Sequencer { return sl.local }

// IsLocal reports whether this member is the sequencer.
func (sl *Sequencer) IsLocal() bool { return sl.isLocal.Load() }

// SetLocal is called when an epoch of this member begins or ends. A call of NotifyChanged must follow.
func (sl *Sequencer) SetLocal(isLocal bool) { sl.isLocal.Store(isLocal) }

// Changed returns a channel that is closed at the next call of NotifyChanged.
func (sl *Sequencer) Changed() <-chan struct{} { return sl.changed.Wait() }

// NotifyChanged is called when the sequencer, or a group's leader, may have changed.
func (sl *Sequencer) NotifyChanged() { sl.changed.Notify() }

// RetryInterval is the longest wait between two attempts to reach a sequencer.
const RetryInterval = 20 * time.Millisecond

// maxPollers is the number of requests that try again in each RetryInterval. An attempt encodes and sends the whole request,
// so thousands of them would take the CPU and the network from the election that they wait for.
const maxPollers = 8

// Retry repeats fn while it fails with group.ErrNotSequencer, which means that there is no sequencer or
// that it has moved. A crowd of requests takes turns, until any request gets an answer.
func (sl *Sequencer) Retry(ctx context.Context, fn func(context.Context) error) error {
	isRefused, err := sl.attempt(ctx, fn)
	if !isRefused {
		return err
	}
	ctx, cancel := sl.env.WithRequestTimeout(ctx)
	defer cancel()
	for {
		changed := sl.changed.Wait()
		answered := sl.answered.Wait()
		if isRefused, err := sl.attempt(ctx, fn); !isRefused {
			if ctx.Err() != nil && errors.Is(err, context.DeadlineExceeded) {
				err = sl.env.Cause(ctx)
			}
			return err
		}
		sl.awaitAttempt(ctx, changed, answered)
		if ctx.Err() != nil || sl.env.StopCtx().Err() != nil {
			return sl.env.Cause(ctx)
		}
	}
}

// attempt calls fn once. If a sequencer has answered, it wakes the requests that wait for a turn.
func (sl *Sequencer) attempt(ctx context.Context, fn func(context.Context) error) (isRefused bool, err error) {
	err = fn(ctx)
	isRefused = errors.Is(err, group.ErrNotSequencer)
	if !isRefused && len(sl.pollers) > 0 && ctx.Err() == nil && !errors.Is(err, group.ErrTimeout) {
		sl.answered.Notify()
	}
	return isRefused, err
}

// awaitAttempt waits until a refused request may try again, ctx ends, or the member stops. The channels date from before the
// last attempt.
func (sl *Sequencer) awaitAttempt(ctx context.Context, changed, answered <-chan struct{}) {
	stopped := sl.env.StopCtx().Done()
	select {
	case sl.pollers <- struct{}{}:
		defer func() { <-sl.pollers }()
	default:
		select {
		case sl.pollers <- struct{}{}:
			defer func() { <-sl.pollers }()
		case <-answered: // The pause still follows, because a full link refuses requests while others are answered.
		case <-ctx.Done():
		case <-stopped:
		}
		changed = sl.changed.Wait() // An earlier change would let the whole crowd through.
	}
	_ = sl.env.AwaitEither(ctx, changed, stopped, RetryInterval) // The caller checks ctx.
}

// Call sends an RPC to the sequencer. It returns group.ErrLeaderChanged if the sequencer changes or disconnects midway.
// The RPC may or may not have run in that case. For an idempotent RPC, use [Sequencer.CallIdempotent], which
// retries instead.
func (sl *Sequencer) Call(ctx context.Context, method byte, payload []byte) (reply []byte, err error) {
	err = sl.Retry(ctx, func(ctx context.Context) error {
		reply, err = sl.callOnce(ctx, method, payload)
		return err
	})
	return reply, err
}

// callOnce is like Sequencer.Call, but does not retry.
func (sl *Sequencer) callOnce(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	if sl.isLocal.Load() {
		return sl.serve(ctx, method, payload)
	}
	return sl.CallRemote(ctx, method, payload)
}

// CallIdempotent is like Sequencer.Call, but retries at the next sequencer if the current one is lost. The RPC must
// be idempotent.
func (sl *Sequencer) CallIdempotent(ctx context.Context, method byte, payload []byte) (reply []byte, err error) {
	err = sl.retryIdempotent(ctx, func(ctx context.Context) error {
		reply, err = sl.callOnce(ctx, method, payload)
		return err
	})
	return reply, err
}

// retryIdempotent is like Retry, but also repeats fn if the sequencer was lost during the call.
func (sl *Sequencer) retryIdempotent(ctx context.Context, fn func(context.Context) error) error {
	ctx, cancel := sl.env.WithRequestTimeout(ctx)
	defer cancel()
	err := sl.Retry(ctx, func(ctx context.Context) error { return asRetryable(fn(ctx)) })
	if ctx.Err() != nil && errors.Is(err, context.DeadlineExceeded) {
		err = sl.env.Cause(ctx)
	}
	return err
}

// asRetryable converts ErrLeaderChanged to an error that causes a retry. Use it only for idempotent RPCs, because the
// first attempt may have taken effect.
func asRetryable(err error) error {
	if errors.Is(err, group.ErrLeaderChanged) {
		return group.ErrNotSequencer
	}
	return err
}

// Remote returns the sequencer's ID, or 0 if the sequencer is unknown, silent, or this member.
func (sl *Sequencer) Remote() uint64 {
	leader := sl.replicas.Core.Status().Leader
	// Treat a silent leader as unknown, so that writes wait for a working leader. Waiting is better than sending,
	// because a write that gets no answer cannot safely be retried.
	if leader == sl.env.ID.MemberID || sl.network.SilentTicks(leader) > sl.env.ElectionTicks/2 {
		return 0
	}
	return leader
}

// CallRemote calls the sequencer on another member.
func (sl *Sequencer) CallRemote(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	leader := sl.Remote()
	if leader == 0 || sl.network.peers == nil {
		return nil, group.ErrNotSequencer
	}
	ctx, cancel := sl.env.WithRequestTimeout(ctx)
	defer cancel()
	return sl.network.CallMember(ctx, leader, method, payload)
}

// AwaitChange waits up to one raft tick for a change of the sequencer or of a group's leader. It may return early
// even if nothing has changed.
func (sl *Sequencer) AwaitChange(ctx context.Context) error {
	return sl.env.Await(ctx, sl.changed.Wait(), sl.env.TickInterval)
}
