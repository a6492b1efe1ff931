package app

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// sweepInterval is how often the member frees the memory of idle resources. A resource that kube-apiserver serves is
// never idle: its objects are counted about once a minute.
const sweepInterval = 30 * time.Minute

// sweep calls the given functions every sweepInterval until ctx is done.
func sweep(ctx context.Context, c clock.Clock, sweepers ...func()) {
	timer := c.NewTimer(sweepInterval)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C():
		}
		for _, sweep := range sweepers {
			sweep()
		}
		timer.Reset(sweepInterval)
	}
}
