package app

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// sweepInterval is how long the member keeps the in-memory state of an unused resource.
// kube-apiserver keeps its resources in use by counting their objects about once a minute.
const sweepInterval = 30 * time.Minute

// sweep calls the sweepers every sweepInterval until ctx is done.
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
