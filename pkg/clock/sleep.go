package clock

import (
	"context"
	"time"
)

// Sleep waits until d has passed on c, or ctx has ended. It returns ctx.Err(). If d is not positive, it starts no timer.
func Sleep(ctx context.Context, c Clock, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := c.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C():
	case <-ctx.Done():
	}
	return ctx.Err()
}
