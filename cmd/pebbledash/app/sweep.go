package app

import (
	"context"
	"time"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// sweepInterval is how often the member frees the memory that it holds for unused Kubernetes resources, such as deleted
// CRDs. A resource counts as unused after a whole interval without requests. Existing resources are not affected,
// because kube-apiserver queries each of them about once a minute.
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
