package link

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// Sequencer sends RPCs to the sequencer, which may be this member or another. An RPC waits while there is no
// sequencer.
type Sequencer struct {
	*node.Env
	Replicas *replica.Set
	Network  *Network

	// Local does the sequencer's work while this member has that role.
	Local *sequencer.Sequencer
	// IsLocal is set while this member is the sequencer.
	IsLocal atomic.Bool
	// RecordsIndex is the index in core's log that a member must reach to have the latest records, such as users.
	RecordsIndex atomic.Uint64
	// Changed is notified when the sequencer, or a group's leader, may have changed.
	Changed notify.Notifier
	points  pointQueue
	// Serve answers a call if this member is the sequencer.
	Serve func(ctx context.Context, method byte, payload []byte) ([]byte, error)
}

// RetryInterval is the longest wait between two attempts to reach a sequencer.
const RetryInterval = 20 * time.Millisecond

// Retry repeats fn while it fails with group.ErrNotSequencer, which means that there is no sequencer or
// that it has moved.
func (sl *Sequencer) Retry(ctx context.Context, fn func(context.Context) error) error {
	err := fn(ctx)
	if !errors.Is(err, group.ErrNotSequencer) {
		return err
	}
	ctx, cancel := sl.WithRequestTimeout(ctx)
	defer cancel()
	for {
		changed := sl.Changed.Wait()
		if err := fn(ctx); !errors.Is(err, group.ErrNotSequencer) {
			if ctx.Err() != nil && errors.Is(err, context.DeadlineExceeded) {
				err = sl.Cause(ctx)
			}
			return err
		}
		if sl.AwaitEither(ctx, changed, sl.StopCtx.Done(), RetryInterval) != nil || sl.StopCtx.Err() != nil {
			return sl.Cause(ctx)
		}
	}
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
	if sl.IsLocal.Load() {
		return sl.Serve(ctx, method, payload)
	}
	return sl.CallRemote(ctx, method, payload)
}

// CallIdempotent is like Sequencer.Call, but retries at the next sequencer if the current one is lost. The RPC must
// be idempotent.
func (sl *Sequencer) CallIdempotent(ctx context.Context, method byte, payload []byte) (reply []byte, err error) {
	ctx, cancel := sl.WithRequestTimeout(ctx)
	defer cancel()
	err = sl.Retry(ctx, func(ctx context.Context) error {
		reply, err = sl.callOnce(ctx, method, payload)
		return asRetryable(err)
	})
	if ctx.Err() != nil && errors.Is(err, context.DeadlineExceeded) {
		err = sl.Cause(ctx)
	}
	return reply, err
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
	leader := sl.Replicas.Core.Status().Leader
	// Treat a silent leader as unknown, so that writes wait for a working leader. Waiting is better than sending,
	// because a write that gets no answer cannot safely be retried.
	if leader == sl.ID.MemberID || sl.Network.SilentTicks(leader) > sl.ElectionTicks/2 {
		return 0
	}
	return leader
}

// CallRemote calls the sequencer on another member.
func (sl *Sequencer) CallRemote(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	leader := sl.Remote()
	if leader == 0 || sl.Network.Peers == nil {
		return nil, group.ErrNotSequencer
	}
	ctx, cancel := sl.WithRequestTimeout(ctx)
	defer cancel()
	return sl.Network.CallMember(ctx, leader, method, payload)
}

// AwaitChange waits up to one raft tick for a change of the sequencer or of a group's leader. It may return early
// even if nothing has changed.
func (sl *Sequencer) AwaitChange(ctx context.Context) error {
	return sl.Await(ctx, sl.Changed.Wait(), sl.TickInterval)
}
