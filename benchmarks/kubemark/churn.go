//go:build linux

package main

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// podStartBound is the SLO for the start of a pod.
const podStartBound = 5 * time.Second

// churn creates pods at a rate. It looks at each pod once, when its time to start is over, and then deletes it.
// No controller and no watch takes part, so a slow cluster cannot lower the rate or hide a late pod.
type churn struct {
	load *load
	// next is the number of the next pod.
	next int
	// lives has a goroutine for each pod that is not deleted yet.
	lives sync.WaitGroup

	created atomic.Int64
	// started and late count the pods that did and did not run when they were looked at.
	started, late atomic.Int64
}

// run creates rate pods a second until scheduleCtx is done. The last pods outlive the call.
func (c *churn) run(ctx, scheduleCtx context.Context, rate float64) {
	c.next = runEvery(ctx, scheduleCtx, time.Duration(float64(time.Second)/rate), c.next, c.create)
}

func (c *churn) create(ctx context.Context, n int) {
	api := c.load.client(n)
	collection := "/api/v1/namespaces/" + namespace(n) + "/pods"
	created := c.load.objects.pod(n)
	if api.do(ctx, "create pods", http.MethodPost, collection, created, nil) != nil {
		return
	}
	c.created.Add(1)
	c.lives.Go(func() {
		if !pause(ctx, podStartBound) {
			return
		}
		var p pod
		if api.do(ctx, "get pods", http.MethodGet, collection+"/"+created.Name, nil, &p) == nil && p.Status.Phase == "Running" {
			c.started.Add(1)
		} else {
			c.late.Add(1)
		}
		_ = api.do(ctx, "delete pods", http.MethodDelete, collection+"/"+created.Name, nil, nil)
	})
}
