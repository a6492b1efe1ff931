package member

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/group"
)

// Who asks for something large waits for it as long as the sequencer gets on with what is large.
// A fixed time would tell them that it has failed, while it goes on and happens after all.

type patienceKey struct{}

// isPatient says whether something else than a fixed time bounds a request.
func isPatient(ctx context.Context) bool { return ctx.Value(patienceKey{}) != nil }

// patiently runs fn, which may delete many keys, with a context that ends after the time that a
// request may take, and later if the sequencer makes progress.
func (wp *writePath) patiently(ctx context.Context, fn func(context.Context) error) error {
	patient, cancel := context.WithCancelCause(context.WithValue(ctx, patienceKey{}, true))
	defer cancel(nil)
	wp.run(func(stop context.Context) {
		defer context.AfterFunc(stop, func() { cancel(group.ErrStopped) })()
		step := wp.cfg.electionTimeout()
		waitForIdle(patient, wp.cfg.Clock, wp.requestTime()-step, step, wp.askWorked)
		cancel(group.ErrTimeout)
	})
	err := fn(patient)
	if err != nil && ctx.Err() == nil && patient.Err() != nil {
		return context.Cause(patient)
	}
	return err
}

// waitForIdle returns when worked returns the same as the last time, or fails, or ctx ends. It is
// asked after first, and then after every step.
func waitForIdle(ctx context.Context, clk clock.Clock, first, step time.Duration, worked func(context.Context) (int64, error)) {
	timer := clk.NewTimer(first)
	defer timer.Stop()
	for last := int64(-1); ; {
		select {
		case <-timer.C():
		case <-ctx.Done():
			return
		}
		n, err := worked(ctx)
		if err != nil || n == last {
			return
		}
		last = n
		timer.Reset(step)
	}
}

// worked is a number that grows while this member works on large requests.
func (be *backend) worked() (n int64) {
	for _, r := range be.replicas {
		n += r.store.Worked() + r.Worked()
	}
	return n
}

// askWorked returns worked of the sequencer.
func (wp *writePath) askWorked(ctx context.Context) (int64, error) {
	if wp.seq.isLocal.Load() {
		return wp.backend.worked(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, wp.cfg.electionTimeout())
	defer cancel()
	reply, err := wp.seq.callRemote(ctx, methodWorked, nil)
	if err != nil {
		return 0, err
	}
	if len(reply) != 8 {
		return 0, errors.New("member: bad answer to what was worked")
	}
	return int64(binary.BigEndian.Uint64(reply)), nil
}

// serveWorked answers askWorked.
func (be *backend) serveWorked() []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(be.worked()))
}
