package openloop

import (
	"context"
	"time"
)

// Until is like Sleep, but waits until t.
func Until(ctx context.Context, t time.Time) error { return Sleep(ctx, time.Until(t)) }

// Sleep waits for d. If ctx ends first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
