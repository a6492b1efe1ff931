//go:build linux

package main

import (
	"context"
	"sync"
	"time"
)

// maxInflight bounds the unanswered calls of one kind. Further calls are delayed, so that a slow store is
// not overwhelmed.
const maxInflight = 64

// runEvery calls f in a new goroutine at each interval, until scheduleCtx is done. n counts the calls from
// first. It returns the next n.
func runEvery(ctx, scheduleCtx context.Context, interval time.Duration, first int, f func(ctx context.Context, n int)) int {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	seats := make(chan struct{}, maxInflight)
	var wg sync.WaitGroup
	// Wait for the unanswered calls, so that slow calls at the end are measured too.
	defer wg.Wait()
	for n := first; ; n++ {
		select {
		case <-scheduleCtx.Done():
			return n
		case <-ticker.C:
		}
		select {
		case <-scheduleCtx.Done():
			return n
		case seats <- struct{}{}:
		}
		wg.Go(func() {
			f(ctx, n)
			<-seats
		})
	}
}
