package member

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/notify"
	"github.com/pebbledash/pebbledash/storage/sequencer"
)

// sequencerLink sends RPCs to the sequencer, which may be this member or another. An RPC waits while there is no
// sequencer.
type sequencerLink struct {
	*env
	backend *backend
	network *network

	// local does the sequencer's work while this member has that role.
	local *sequencer.Sequencer
	// isLocal is set while this member is the sequencer.
	isLocal atomic.Bool
	// recordsIndex is the index in core's log that a member must reach to have the latest records, such as users.
	recordsIndex atomic.Uint64
	// changed is notified when the sequencer, or a group's leader, may have changed.
	changed notify.Notifier
	// serve answers a call if this member is the sequencer.
	serve func(ctx context.Context, method byte, payload []byte) ([]byte, error)
}

// retryInterval is the longest wait between two attempts to reach a sequencer.
const retryInterval = 20 * time.Millisecond

// retry repeats fn while it fails with group.ErrNotSequencer, which means that there is no sequencer or
// that it has moved.
func (sl *sequencerLink) retry(ctx context.Context, fn func(context.Context) error) error {
	err := fn(ctx)
	if !errors.Is(err, group.ErrNotSequencer) {
		return err
	}
	ctx, cancel := sl.withRequestTimeout(ctx)
	defer cancel()
	for {
		changed := sl.changed.Wait()
		if err := fn(ctx); !errors.Is(err, group.ErrNotSequencer) {
			if ctx.Err() != nil && errors.Is(err, context.DeadlineExceeded) {
				err = sl.cause(ctx)
			}
			return err
		}
		if sl.awaitEither(ctx, changed, sl.stopCtx.Done(), retryInterval) != nil || sl.stopCtx.Err() != nil {
			return sl.cause(ctx)
		}
	}
}

// call sends an RPC to the sequencer. It returns group.ErrLeaderChanged if the sequencer changes or disconnects midway.
// The RPC may or may not have run in that case. For an idempotent RPC, use [sequencerLink.callIdempotent], which
// retries instead.
func (sl *sequencerLink) call(ctx context.Context, method byte, payload []byte) (reply []byte, err error) {
	err = sl.retry(ctx, func(ctx context.Context) error {
		reply, err = sl.callOnce(ctx, method, payload)
		return err
	})
	return reply, err
}

// callOnce is like sequencerLink.call, but does not retry.
func (sl *sequencerLink) callOnce(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	if sl.isLocal.Load() {
		return sl.serve(ctx, method, payload)
	}
	return sl.callRemote(ctx, method, payload)
}

// callIdempotent is like sequencerLink.call, but retries at the next sequencer if the current one is lost. The RPC must
// be idempotent.
func (sl *sequencerLink) callIdempotent(ctx context.Context, method byte, payload []byte) (reply []byte, err error) {
	ctx, cancel := sl.withRequestTimeout(ctx)
	defer cancel()
	err = sl.retry(ctx, func(ctx context.Context) error {
		reply, err = sl.callOnce(ctx, method, payload)
		return asRetryable(err)
	})
	if ctx.Err() != nil && errors.Is(err, context.DeadlineExceeded) {
		err = sl.cause(ctx)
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

// remote returns the sequencer's ID, or 0 if the sequencer is unknown, silent, or this member.
func (sl *sequencerLink) remote() uint64 {
	leader := sl.backend.core.Status().Leader
	// Treat a silent leader as unknown, so that writes wait for a working leader. Waiting is better than sending,
	// because a write that gets no answer cannot safely be retried.
	if leader == sl.id.MemberID || sl.network.silentTicks(leader) > sl.cfg.ElectionTicks/2 {
		return 0
	}
	return leader
}

// callRemote calls the sequencer on another member.
func (sl *sequencerLink) callRemote(ctx context.Context, method byte, payload []byte) ([]byte, error) {
	leader := sl.remote()
	if leader == 0 || sl.network.peers == nil {
		return nil, group.ErrNotSequencer
	}
	ctx, cancel := sl.withRequestTimeout(ctx)
	defer cancel()
	return sl.network.callMember(ctx, leader, method, payload)
}

// awaitChange waits up to one raft tick for a change of the sequencer or of a group's leader. It may return early
// even if nothing has changed.
func (sl *sequencerLink) awaitChange(ctx context.Context) error {
	return sl.await(ctx, sl.changed.Wait(), sl.cfg.TickInterval)
}
