package member

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/group"
)

// progressTimeoutKey marks the context of a request that may delete many keys. Such a request times out only if the
// sequencer stops making progress. A fixed timeout could report a failure for a delete that later succeeds.
type progressTimeoutKey struct{}

// hasProgressTimeout reports whether the request's timeout is extended while the sequencer makes progress.
func hasProgressTimeout(ctx context.Context) bool { return ctx.Value(progressTimeoutKey{}) != nil }

// withProgressTimeout runs fn with the request timeout, but extends the timeout while the sequencer makes progress.
func (wp *writePath) withProgressTimeout(ctx context.Context, fn func(context.Context) error) error {
	progressCtx, cancel := context.WithCancelCause(context.WithValue(ctx, progressTimeoutKey{}, true))
	defer cancel(nil)
	wp.run(func(stop context.Context) {
		defer context.AfterFunc(stop, func() { cancel(group.ErrStopped) })()
		step := wp.cfg.electionTimeout()
		waitForIdle(progressCtx, wp.cfg.Clock, wp.requestTimeout()-step, step, wp.askWorkCounter)
		cancel(group.ErrTimeout)
	})
	err := fn(progressCtx)
	if err != nil && ctx.Err() == nil && progressCtx.Err() != nil {
		return context.Cause(progressCtx)
	}
	return err
}

// waitForIdle polls a progress counter until the counter stops changing, ctx ends, or a poll fails. The first poll is
// allowed to fail, because an election may be under way.
func waitForIdle(ctx context.Context, clk clock.Clock, initialDelay, interval time.Duration, progress func(context.Context) (int64, error)) {
	timer := clk.NewTimer(initialDelay)
	defer timer.Stop()
	for last, isFirst := int64(-1), true; ; isFirst = false {
		select {
		case <-timer.C():
		case <-ctx.Done():
			return
		}
		timer.Reset(interval)
		n, err := progress(ctx)
		if err != nil && isFirst {
			continue // Retry: an election may be under way, and the request has not timed out yet.
		}
		if err != nil || n == last {
			return
		}
		last = n
		timer.Reset(interval)
	}
}

// workCounter returns a counter that grows while this member works on large requests.
func (be *backend) workCounter() (n int64) {
	for _, r := range be.replicas {
		n += r.store.WorkDone() + r.WorkDone()
	}
	return n
}

// askWorkCounter asks the sequencer for its work counter. The counter rises during long operations, such as scanning
// the keys of a bulk delete. A rising counter shows that the sequencer is busy rather than stuck.
func (wp *writePath) askWorkCounter(ctx context.Context) (int64, error) {
	if wp.seq.isLocal.Load() {
		return wp.backend.workCounter(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, wp.cfg.electionTimeout())
	defer cancel()
	reply, err := wp.seq.callRemote(ctx, methodWorkCounter, nil)
	if err != nil {
		return 0, err
	}
	if len(reply) != 8 {
		return 0, errors.New("member: the sequencer sent a malformed reply when asked for its progress")
	}
	return int64(binary.BigEndian.Uint64(reply)), nil
}

// serveWorkCounter tells a peer how much work this member has done, so that the peer can detect a stall.
func (be *backend) serveWorkCounter() []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(be.workCounter()))
}
