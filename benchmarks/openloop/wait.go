package openloop

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// SleepUntil is like Sleep, but waits until t.
func SleepUntil(ctx context.Context, t time.Time) error { return Sleep(ctx, time.Until(t)) }

// Sleep waits for the duration d. It ends early if ctx is done, and returns context.Cause(ctx).
func Sleep(ctx context.Context, d time.Duration) error {
	_ = clock.Sleep(ctx, clock.Real{}, d)
	return context.Cause(ctx)
}
