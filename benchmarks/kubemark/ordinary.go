//go:build linux

package main

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/record"
)

// The ordinary cluster resembles ClusterLoader2's load test with 50 nodes, in which the store gets about 100 writes and
// 65 reads a second. A pod costs Kubernetes so much CPU that two processors cannot start 1,500 of them in a short turn.
// So most pods are residents, which are in the store before kube-apiserver starts, and cheaper calls make up the rates.
const (
	ordinaryName  = "ordinary"
	ordinaryNodes = 50
	ordinaryPods  = 1500
	// ordinaryResidents are part of ordinaryPods.
	ordinaryResidents = 1380
	// ordinaryReplicas is the size of ClusterLoader2's small deployments.
	ordinaryReplicas = 5
	// ordinaryRate is the number of new pods a second until all pods run.
	ordinaryRate = 3
	// ordinaryRolloutInterval is the time between two rollouts of a deployment. A pod that starts causes 13
	// writes, and one that replaces another about twice as many.
	ordinaryRolloutInterval = 3500 * time.Millisecond
	ordinarySteady          = 45 * time.Second
)

// ordinaryActivities add to the requests that the pods and the nodes cause.
func (l *load) ordinaryActivities() []activity {
	return []activity{
		{time.Second / 25, l.event},
		{time.Second / 9, l.configMaps},
		{time.Second / 2, l.secrets},
		{time.Second / 40, l.getResident},
	}
}

func (l *load) getResident(ctx context.Context, n int) {
	path := "/api/v1/namespaces/" + residentNamespace + "/pods/" + residentName(n%l.residents)
	_ = l.client(n).do(ctx, "get pods", http.MethodGet, path, nil, nil)
}

// ordinaryPhases starts the pods that are no residents, and then rolls their deployments out. The ordinaryActivities run
// all the time.
func (t *turn) ordinaryPhases(ctx context.Context) error {
	scheduleCtx, endSchedule := context.WithCancel(ctx)
	var activities sync.WaitGroup
	defer activities.Wait()
	defer endSchedule()
	for _, a := range t.load.ordinaryActivities() {
		activities.Go(func() { runEvery(ctx, scheduleCtx, a.interval, 0, a.do) })
	}
	if err := t.fill(ctx); err != nil {
		return err
	}
	t.showStatus(fmt.Sprint("rollouts for ", t.plan.steady))
	idle := idleMeter()
	rolloutCtx, cancel := context.WithTimeout(ctx, t.plan.steady)
	defer cancel()
	runEvery(ctx, rolloutCtx, ordinaryRolloutInterval, 0, t.load.roll)
	t.result.steadyIdle = idle()
	return ctx.Err()
}

// ordinaryRecord returns the summary table for the plots of all saved results.
func (r *report) ordinaryRecord() *record.File {
	file := &record.File{Mode: ordinaryName, Last: r.plan.stores[len(r.plan.stores)-1], About: r.about.Rows}
	for _, store := range r.plan.stores {
		values := record.Values{}
		for _, f := range ordinaryFigures {
			values[f.title] = r.values(store, f.of)
		}
		file.Rows = append(file.Rows, record.Row{
			Sheet: ordinaryName, Title: ordinaryTitle, First: "members", Row: fmt.Sprint(r.plan.members), Peer: store, Values: values,
		})
	}
	return file
}
