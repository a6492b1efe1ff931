//go:build linux

package kube

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	killTestWriters = 4
	// writesPerPhase is how many creations must be acknowledged before the test continues. The test waits for that
	// many before each kill and after each recovery.
	writesPerPhase = 150
	// storeTimeout is how long a request may take while the store has no leader. It equals etcd's request timeout
	// for the default election timeout.
	storeTimeout = 7 * time.Second
	// compactorKey is the key by whose version kube-apiserver's compactors take turns.
	compactorKey = "compact_rev_key"
)

// span is a range of byte offsets in kube-apiserver's log.
type span struct{ from, to int64 }

// testKill kills the store's leader twice while config maps are being created. No acknowledged write may be lost.
func (c *cluster) testKill(t *testing.T) {
	c.beginSubtest(t)
	before := c.takeCensus(t)
	renewals := map[string]string{}
	for _, node := range c.bin.nodes() {
		renewals[node] = c.nodeRenewal(t, node)
	}
	list, err := c.api.get(t.Context(), configMaps(nsCrash))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	acked := newLedger()
	seen := newLedger()
	var wg sync.WaitGroup
	ended := make(chan error, killTestWriters+1)
	f := &follower{api: c.api, path: configMaps(nsCrash)}
	wg.Go(func() {
		err := f.run(ctx, list.Metadata.ResourceVersion, func(e event) error {
			if e.Type != "ADDED" {
				return fmt.Errorf("got %s, want only creations", e)
			}
			return seen.record(&e.Object)
		})
		ended <- err
	})
	var refusals atomic.Int64
	enough := make(chan struct{})
	for i := range killTestWriters {
		wg.Go(func() { ended <- c.writeUntil(ctx, enough, i, acked, &refusals) })
	}
	func() {
		defer wg.Wait()
		defer cancel()
		c.killOnce(t, "kill -9, restart at once", acked, seen, func() {})
		if len(c.store) == 1 {
			c.killOnce(t, "kill -9, restart after readyz failed", acked, seen, func() {
				waitFor(t, "readyz to fail", func() bool { return c.api.Status(t.Context(), "/readyz") != http.StatusOK })
			})
		} else {
			c.killOnce(t, "kill -9, restart after writes without the member", acked, seen, func() {
				target := acked.len() + writesPerPhase
				waitFor(t, "writes without the leader", func() bool { return acked.len() >= target })
			})
		}
		// Stop the writers. Their requests in flight still get responses.
		close(enough)
		for range killTestWriters {
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}
		c.waitSeen(t, acked, seen)
	}()
	if err := <-ended; err != nil { // the result of the goroutine that watches
		t.Error(err)
	}
	began := now()
	c.verifyWritten(t, acked, seen)
	c.verifyCensus(t, before)
	for _, node := range c.bin.nodes() {
		waitFor(t, "node "+node+" to renew its lease", func() bool { return c.nodeRenewal(t, node) > renewals[node] })
	}
	c.check(t)
	c.report.add("kill -9, twice: config maps created", fmt.Sprintf("%d acknowledged, %d not", acked.len(), refusals.Load()))
	c.report.add("kill -9, twice: events seen", fmt.Sprintf("%d, by %d watches", seen.len(), f.reopened+1))
	c.report.addDuration("kill -9, twice: comparing it all", now().Sub(began))
}

// killOnce kills the store's leader, calls whileDown, and restarts the member. It returns when every writer has
// succeeded again and the watch has caught up.
func (c *cluster) killOnce(t *testing.T, what string, acked, seen *ledger, whileDown func()) {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(t.Context(), stepTimeout, errors.New(what+": not recovered in "+stepTimeout.String()))
	defer cancel()
	more := func(l *ledger) {
		t.Helper()
		target := l.len() + writesPerPhase
		if err := l.wait(ctx, func(versions map[string]string) bool { return len(versions) >= target }); err != nil {
			t.Fatal(err)
		}
	}
	more(acked)
	victim := c.leader(t)
	from := c.apiserver.logSize(t)
	if len(c.store) == 1 {
		c.postponeCompaction(t)
	}
	began := now()
	victim.process.kill(t)
	known := acked.snapshot()
	whileDown()
	restarted := now()
	took := c.startStore(t, victim)
	up := now()
	c.report.addDuration(what+": store restart", took)

	if err := acked.wait(ctx, func(versions map[string]string) bool { return len(versions) > len(known)+killTestWriters }); err != nil {
		t.Fatal(err)
	}
	c.report.addDuration(what+": writes again, from kill", now().Sub(began))
	c.report.addDuration(what+": writes again, from restart", now().Sub(restarted))
	c.report.addDuration(what+": writes again, from store ready", now().Sub(up))
	c.waitReady(t, stepTimeout)
	c.report.addDuration(what+": readyz again, from store ready", now().Sub(up))
	more(acked)
	// Wait until every writer has succeeded again. A writer may still be blocked in a request from before the kill.
	err := acked.wait(ctx, func(versions map[string]string) bool {
		back := map[string]bool{}
		for name := range versions {
			if _, old := known[name]; !old {
				back[name[:len("writer-0")]] = true
			}
		}
		return len(back) == killTestWriters
	})
	if err != nil {
		t.Fatalf("not every writer has resumed: %v", err)
	}
	c.waitSeen(t, acked, seen)
	c.listEveryResource(t)
	c.report.addDuration(what+": every resource again, from store ready", now().Sub(up))
	if len(c.store) > 1 {
		// Other members may have forwarded requests to the killed leader. Wait until these requests have timed out,
		// so that kube-apiserver logs the timeouts within the recorded outage.
		waitFor(t, "requests to time out", func() bool { return now().Sub(began) > storeTimeout })
	}
	c.outages = append(c.outages, span{from, c.apiserver.logSize(t)})
}

// postponeCompaction makes kube-apiserver's compactors skip their next turn, as they do after another compactor's write.
//
// The session's compactionInterval is shorter than an outage of the whole store and gRPC's backoff. So a compactor could
// reconnect first, and compact past the watches that are still away.
func (c *cluster) postponeCompaction(t *testing.T) {
	t.Helper()
	_, err := c.storeClient(t).Txn(t.Context()).
		If(clientv3.Compare(clientv3.Version(compactorKey), ">", 0)).
		Then(clientv3.OpPut(compactorKey, "", clientv3.WithIgnoreValue())).
		Commit()
	require.NoError(t, err)
}

// listEveryResource makes kube-apiserver reconnect to the store. It lists one object of every resource, because each
// resource has its own connection.
func (c *cluster) listEveryResource(t *testing.T) {
	t.Helper()
	for _, path := range c.resources(t) {
		waitFor(t, path, func() bool {
			_, err := c.api.get(t.Context(), path, "limit", "1")
			if err != nil && !isStoreDown(err) {
				t.Fatalf("%s: %v", path, err)
			}
			return err == nil
		})
	}
}

// resources returns the paths of all resources that can be listed, in the first version of each API group.
func (c *cluster) resources(t *testing.T) []string {
	t.Helper()
	discover := func(path string) *object {
		o, err := c.api.get(t.Context(), path)
		if err != nil {
			t.Fatal(err)
		}
		return o
	}
	versions := []string{"/api/v1"}
	for _, group := range discover("/apis").Groups {
		versions = append(versions, "/apis/"+group.Versions[0].GroupVersion)
	}
	var paths []string
	for _, version := range versions {
		for _, resource := range discover(version).Resources {
			if slices.Contains(resource.Verbs, "list") {
				paths = append(paths, version+"/"+resource.Name)
			}
		}
	}
	return paths
}

// waitSeen waits until the watch has delivered all creations that are acknowledged at the time of the call.
func (c *cluster) waitSeen(t *testing.T, acked, seen *ledger) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	told := acked.snapshot()
	err := seen.wait(ctx, func(versions map[string]string) bool {
		for name := range told {
			if _, ok := versions[name]; !ok {
				return false
			}
		}
		return true
	})
	if err != nil {
		t.Fatalf("the watch does not show all of %d acknowledged creations: %v", len(told), err)
	}
}

// writeUntil creates config maps one after another, and records the acknowledged ones in acked.
func (c *cluster) writeUntil(ctx context.Context, enough <-chan struct{}, writer int, acked *ledger, refusals *atomic.Int64) error {
	last := "0"
	for i := 0; ctx.Err() == nil; i++ {
		select {
		case <-enough:
			return nil
		default:
		}
		// Never reuse a name: a creation that was not acknowledged may still have happened.
		name := fmt.Sprintf("writer-%d-%05d", writer, i)
		o, err := c.createWithin(ctx, 5*time.Second, newConfigMap(name, dict{"name": name, "text": strings.Repeat("stone ", 50)}))
		if err != nil {
			refusals.Add(1)
			pause(ctx)
			continue
		}
		if older, err := revisionDecreased(last, o.Metadata.ResourceVersion); err != nil || older {
			return fmt.Errorf("%s was created at %s after one at %s (%w)", name, o.Metadata.ResourceVersion, last,
				errors.Join(err, errOrder))
		}
		last = o.Metadata.ResourceVersion
		if err := acked.record(o); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) createWithin(ctx context.Context, limit time.Duration, o object) (*object, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return c.api.create(ctx, configMaps(nsCrash), o)
}

// verifyWritten checks that the watch, lists and single reads all return every acknowledged object.
func (c *cluster) verifyWritten(t *testing.T, acked, seen *ledger) {
	t.Helper()
	ctx := t.Context()
	path := configMaps(nsCrash)
	told := acked.snapshot()
	there := map[string]string{}
	whole, err := c.api.get(ctx, path)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range whole.Items {
		there[o.Metadata.Name] = o.Metadata.ResourceVersion
		if data := o.Data["name"]; strings.HasPrefix(o.Metadata.Name, "writer-") && data != o.Metadata.Name {
			t.Errorf("%s holds the data of %q", o.Metadata.Name, data)
		}
	}
	c.compareRevisions(t, "the list", told, there)
	c.compareRevisions(t, "the watch", told, seen.snapshot())
	for name, revision := range seen.snapshot() {
		if there[name] != revision {
			t.Errorf("the watch showed %s at %s, the list shows %q", name, revision, there[name])
		}
	}
	if back, err := revisionDecreased(slices.MaxFunc(slices.Collect(maps.Values(told)), byRevision), whole.Metadata.ResourceVersion); err != nil || back {
		t.Errorf("the list has revision %s, which is older than an acknowledged creation (%v)", whole.Metadata.ResourceVersion, err)
	}
	for _, query := range [][]string{
		{"resourceVersion", "0"},
		{"resourceVersion", whole.Metadata.ResourceVersion, "resourceVersionMatch", "Exact"},
		{"limit", "100"},
	} {
		listed := map[string]string{}
		for page := query; ; {
			list, err := c.api.get(ctx, path, page...)
			if err != nil {
				t.Fatal(err)
			}
			for _, o := range list.Items {
				listed[o.Metadata.Name] = o.Metadata.ResourceVersion
			}
			if list.Metadata.Continue == "" {
				break
			}
			page = append(slices.Clone(query), "continue", list.Metadata.Continue)
		}
		c.compareRevisions(t, fmt.Sprintf("the list with %q", query), told, listed)
	}
	// The lists above came from kube-apiserver's cache. A get of a single object reads the store instead.
	c.compareRevisions(t, "one get each", told, c.getEach(t, path, told))
}

// getEach reads objects one by one with several clients.
func (c *cluster) getEach(t *testing.T, path string, want map[string]string) map[string]string {
	t.Helper()
	got := newLedger()
	work := make(chan string)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for name := range work {
				o, err := c.api.get(t.Context(), path+"/"+name)
				if err == nil {
					err = got.record(o)
				}
				if err != nil {
					t.Errorf("%s: %v", name, err)
				}
			}
		})
	}
	for name := range want {
		work <- name
	}
	close(work)
	wg.Wait()
	return got.snapshot()
}

func byRevision(a, b string) int {
	if back, _ := revisionDecreased(a, b); back {
		return 1
	}
	return -1
}

func (c *cluster) compareRevisions(t *testing.T, what string, want, got map[string]string) {
	t.Helper()
	wrong := 0
	for name, revision := range want {
		c.report.verified.Add(1)
		if got[name] == revision {
			continue
		}
		if wrong++; wrong <= 5 {
			t.Errorf("%s: %s is at %q, want %s", what, name, got[name], revision)
		}
	}
	if wrong > 0 {
		t.Errorf("%s: %d of %d acknowledged objects are wrong", what, wrong, len(want))
	}
}

// censusPaths lists the collections that takeCensus reads.
var censusPaths = []struct {
	path string
	// static is set if nothing writes to the collection between two calls of takeCensus.
	static bool
}{
	{configMaps(nsPages), true},
	{configMaps(nsSession), true},
	{"/api/v1/secrets", true},
	{stonesPath, true},
	{"/apis/rbac.authorization.k8s.io/v1/clusterroles", true},
	{"/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", true},
	{"/apis/apiextensions.k8s.io/v1/customresourcedefinitions", true},
	{"/api/v1/services", true},
	{"/api/v1/namespaces", true},
	{"/api/v1/serviceaccounts", true},
	{"/api/v1/nodes", false},
	{"/api/v1/pods", false},
	{"/apis/apps/v1/deployments", false},
	{"/apis/apps/v1/replicasets", false},
	{leasesPath + "kube-node-lease/leases", false},
}

// takeCensus reads all collections in censusPaths, and returns the objects of each one by UID.
func (c *cluster) takeCensus(t *testing.T) []map[string]object {
	t.Helper()
	var census []map[string]object
	for _, collection := range censusPaths {
		list, err := c.api.get(t.Context(), collection.path)
		if err != nil {
			t.Fatal(err)
		}
		byUID := map[string]object{}
		for _, o := range list.Items {
			byUID[o.Metadata.UID] = o
		}
		census = append(census, byUID)
	}
	return census
}

// verifyCensus compares the current objects with an earlier census. No object may be lost, or be back at an older
// version.
func (c *cluster) verifyCensus(t *testing.T, before []map[string]object) {
	t.Helper()
	after := c.takeCensus(t)
	for i, collection := range censusPaths {
		for uid, was := range before[i] {
			if was.Metadata.DeletionTimestamp != "" {
				continue // the object was already being deleted
			}
			c.report.verified.Add(1)
			is, ok := after[i][uid]
			if !ok {
				t.Errorf("%s: %s is gone", collection.path, was.Metadata.Name)
				continue
			}
			switch from, to := was.revision(t), is.revision(t); {
			case to < from:
				t.Errorf("%s: %s went back from %d to %d", collection.path, was.Metadata.Name, from, to)
			case to != from && collection.static:
				t.Errorf("%s: %s changed from revision %d to %d without a write", collection.path, was.Metadata.Name, from, to)
			}
		}
	}
}
