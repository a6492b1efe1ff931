//go:build linux

package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	nsStorm = "storm"
	// stormClients is the number of clients that create objects concurrently.
	stormClients = 48
	// ttlPerEvent scales the events' TTL with the number of events. This gives a slow machine time to create all events
	// before the first expires.
	ttlPerEvent = 4 * time.Millisecond
	// bystanderPause is the time between the writes that check that the cluster stays usable under load.
	bystanderPause = 50 * time.Millisecond
)

// TestStorm creates and deletes many pods and events at once. No call to kube-apiserver may fail while the store is up.
// A separate client must be able to write throughout.
func TestStorm(t *testing.T) {
	if os.Getenv(envRun) != "1" || os.Getenv(envStorm) != "1" {
		t.Skipf("takes a quarter of an hour: use `make kube-storm`, or set %s=1 and %s=1", envRun, envStorm)
	}
	b, err := decodeBinaries(os.Getenv(envChildBinaries))
	if err != nil {
		t.Fatal(err)
	}
	events := stormSize(t, envStormEvents, 200_000)
	pods := stormSize(t, envStormPods, 5000)
	r := &report{}
	t.Cleanup(func() { t.Logf("on %s, %d pods and %d events:\n%s", filepath.Base(b.store), pods, events, r) })
	l := layouts[0]
	l.eventTTL = time.Minute + time.Duration(events)*ttlPerEvent
	c := startCluster(t, l, workFolder(t), b, r)
	c.kubectl(t, "create", "namespace", nsStorm)
	c.kubectl(t, "wait", "-n", nsStorm, "--for=create", "serviceaccount/default", "--timeout=90s")

	before := c.countStoreRequests(t)
	beside := c.startBystander(t)
	began := now()
	c.createAll(t, "events", events, stormEvent)
	r.addDuration("events: creation", now().Sub(began))
	beside.end(t, r, "while events are created")
	c.wantNoFailures(t, "while events are created", before, c.countStoreRequests(t))

	// Restart the store. This renews all leases at the same time, so the events will expire together.
	c.store[0].process.stop(t, stepTimeout)
	r.addDuration("store: restart to ready", c.startStore(t, c.store[0]))
	restarted := now()
	c.waitReady(t, stepTimeout)

	before = c.countStoreRequests(t)
	beside = c.startBystander(t)
	began = now()
	c.createAll(t, "pods", pods, stormPod)
	r.addDuration("pods: creation", now().Sub(began))
	began = now()
	if _, err := c.api.delete(t.Context(), stormPath("pods"), nil); err != nil {
		t.Fatalf("delete all pods: %v", err)
	}
	waitFor(t, "all pods to be deleted", func() bool { return c.countOf(t, "pods") == 0 })
	r.addDuration("pods: deletion", now().Sub(began))
	beside.end(t, r, "while pods are created and deleted")
	c.wantNoFailures(t, "while pods are created and deleted", before, c.countStoreRequests(t))
	if left := c.countOf(t, "events"); left < int64(events) {
		t.Errorf("%d of %d events expired before the pods were deleted", int64(events)-left, events)
	}

	before = c.countStoreRequests(t)
	beside = c.startBystander(t)
	var first time.Time
	poll(t, l.eventTTL+10*time.Minute, "all events to expire", func(context.Context) bool {
		left := c.countOf(t, "events")
		if first.IsZero() && left < int64(events) {
			first = now()
		}
		return left == 0
	})
	r.addDuration("events: restart to first expiry", first.Sub(restarted))
	r.addDuration("events: first to last expiry", now().Sub(first))
	beside.end(t, r, "while events expire")
	c.wantNoFailures(t, "while events expire", before, c.countStoreRequests(t))
	c.check(t)
	c.finalLogSize = c.apiserver.logSize(t)
	c.stop(t)
}

func stormSize(t *testing.T, variable string, usual int) int {
	t.Helper()
	n, err := strconv.Atoi(cmp.Or(os.Getenv(variable), strconv.Itoa(usual)))
	if err != nil || n <= 0 {
		t.Fatalf("%s is not a positive number: %v", variable, err)
	}
	return n
}

func stormPath(resource string) string { return "/api/v1/namespaces/" + nsStorm + "/" + resource }

func stormEvent(i int) object {
	return object{
		APIVersion: "v1", Kind: "Event", Metadata: metadata{Name: fmt.Sprintf("event-%07d", i)}, Type: "Normal", Reason: "Testing",
		InvolvedObject: dict{"kind": "Namespace", "name": nsStorm, "namespace": nsStorm}, Message: "one of many",
	}
}

// stormPod is a pod that is never scheduled, because only the store is under test.
func stormPod(i int) object {
	return object{
		APIVersion: "v1", Kind: "Pod", Metadata: metadata{Name: fmt.Sprintf("pod-%07d", i)},
		Spec: json.RawMessage(`{"schedulerName":"nobody","containers":[{"name":"c","image":"none"}]}`),
	}
}

// createAll creates n objects, with one request each. No request may fail.
func (c *cluster) createAll(t *testing.T, resource string, n int, object func(i int) object) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var next atomic.Int64
	var wg sync.WaitGroup
	for range stormClients {
		wg.Go(func() {
			for i := int(next.Add(1)); i <= n && ctx.Err() == nil; i = int(next.Add(1)) {
				if _, err := c.api.create(ctx, stormPath(resource), object(i)); err != nil && ctx.Err() == nil {
					t.Errorf("%s, object %d of %d: %v", resource, i, n, err)
					cancel()
				}
			}
		})
	}
	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
}

// countOf returns the number of objects of a resource.
func (c *cluster) countOf(t *testing.T, resource string) int64 {
	t.Helper()
	list, err := c.api.get(t.Context(), stormPath(resource), "limit", "1")
	if err != nil {
		t.Fatalf("count %s: %v", resource, err)
	}
	n := int64(len(list.Items))
	if list.Metadata.RemainingItemCount != nil {
		n += *list.Metadata.RemainingItemCount
	}
	return n
}

// bystander is a client that keeps changing and watching one object during TestStorm.
type bystander struct {
	stop                         context.CancelFunc
	wg                           sync.WaitGroup
	calls, events                atomic.Int64
	maxWriteLatency, maxEventGap time.Duration
}

func (c *cluster) startBystander(t *testing.T) *bystander {
	t.Helper()
	name := fmt.Sprintf("beside-%d", now().UnixNano())
	o, err := c.api.create(t.Context(), stormPath("configmaps"), newConfigMap(name, nil))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	b := &bystander{stop: cancel}
	b.wg.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			began := now()
			_, err := c.api.patch(ctx, stormPath("configmaps")+"/"+name, fmt.Sprintf(`{"data":{"n":"%d"}}`, i))
			switch {
			case ctx.Err() != nil:
				return
			case err != nil:
				t.Errorf("the other client's patch failed: %v", err)
				return
			}
			b.calls.Add(1)
			b.maxWriteLatency = max(b.maxWriteLatency, now().Sub(began))
			pauseFor(ctx, bystanderPause)
		}
	})
	b.wg.Go(func() {
		f := &follower{api: c.api, path: stormPath("configmaps"), query: []string{"fieldSelector", "metadata.name=" + name}}
		last := now()
		err := f.run(ctx, o.Metadata.ResourceVersion, func(event) error {
			b.events.Add(1)
			b.maxEventGap = max(b.maxEventGap, now().Sub(last))
			last = now()
			return nil
		})
		if err != nil && ctx.Err() == nil {
			t.Errorf("the other client's watch failed: %v", err)
		}
	})
	return b
}

// end stops the client, and reports its longest wait.
func (b *bystander) end(t *testing.T, r *report, when string) {
	t.Helper()
	b.stop()
	b.wg.Wait()
	if b.calls.Load() == 0 || b.events.Load() == 0 {
		t.Errorf("%s, the other client made %d changes and received %d events; want at least one of each", when, b.calls.Load(), b.events.Load())
	}
	r.addDuration("longest change of another object "+when, b.maxWriteLatency)
	r.addDuration("longest time between two events of it "+when, b.maxEventGap)
}
