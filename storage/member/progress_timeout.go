package member

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/peerapi"
)

// withProgressTimeout runs fn with the request timeout, but extends the timeout while the sequencer makes progress.
func (wp *writePath) withProgressTimeout(ctx context.Context, fn func(context.Context) error) error {
	progressCtx, cancel := context.WithCancelCause(node.MarkProgressTimeout(ctx))
	defer cancel(nil)
	wp.env.Run(func(stop context.Context) {
		defer context.AfterFunc(stop, func() { cancel(group.ErrStopped) })()
		step := wp.env.ElectionTimeout()
		waitForIdle(progressCtx, wp.env.Clock, wp.env.RequestTimeout()-step, step, wp.askWorkCounter)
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

// askWorkCounter asks the sequencer for its work counter. The counter rises during long operations, such as scanning
// the keys of a bulk delete. A rising counter shows that the sequencer is busy rather than stuck.
func (wp *writePath) askWorkCounter(ctx context.Context) (int64, error) {
	if wp.seq.IsLocal() {
		return wp.replicas.WorkCounter(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, wp.env.ElectionTimeout())
	defer cancel()
	reply, err := wp.seq.CallRemote(ctx, peerapi.MethodWorkCounter, nil)
	if err != nil {
		return 0, err
	}
	if len(reply) != 8 {
		return 0, errors.New("member: the leader sent a malformed reply when asked for its progress")
	}
	return int64(binary.BigEndian.Uint64(reply)), nil
}
