package watchcache

import (
	"fmt"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/route"
)

// scrape returns the resources that have metrics.
func scrape(t *testing.T, reg *prometheus.Registry) (names []string) {
	t.Helper()
	families, err := reg.Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() == "pebbledash_watchcache_resource_events" {
			for _, m := range f.GetMetric() {
				names = append(names, m.GetLabel()[0].GetValue())
			}
		}
	}
	return names
}

func TestMetricsOfManyResources(t *testing.T) {
	reg := prometheus.NewPedanticRegistry()
	r := newRig(t, Config{Registerer: reg, Resources: route.Prefix("/registry")})
	r.put("/registry/\xff/a=1", "/registry/nodes/a=1", "/registry/minions/a=1")
	long := strings.Repeat("a", maxLabelBytes+1)
	r.put("/registry/" + long + "/a=1")
	for i := range 2 * maxReportedResources {
		r.put(fmt.Sprintf("/registry/example.com/r%d/a=1", i))
	}
	r.put("/registry/pods/default/a=1")
	first := scrape(t, reg)
	require.Len(t, first, maxReportedResources)
	require.Contains(t, first, "pods")
	require.NotContains(t, first, long)
	r.put("/registry/a.example.com/late/a=1")
	require.Equal(t, first, scrape(t, reg))

	r.hub.Sweep()
	r.put("/registry/pods/default/a=2", "/registry/a.example.com/late/a=2")
	r.hub.Sweep()
	require.Equal(t, []string{"late.a.example.com", "pods"}, scrape(t, reg))
	require.Len(t, *r.hub.resources.byPath.Load(), 2)
}

// A sweep drops cached events. A watch that starts at an earlier revision must still receive those events.
func TestSweepLosesNoEvent(t *testing.T) {
	r := newRig(t, Config{WindowEvents: 1, WindowBytes: 1, Resources: oneResource{}})
	r.put("p/a=1")
	held := r.hub.resources.get([]byte("p/"))
	r.hub.Sweep()
	r.hub.Sweep()
	require.Nil(t, r.hub.resources.get([]byte("p/")))
	require.Zero(t, r.hub.resources.bytes.Load())
	r.put("p/a=2")
	_, ok := held.buffer.read(3, 1, nil)
	require.False(t, ok, "the retired buffer lacks revision 3")
	for range 2 * sectionBatches {
		r.put("x=0")
	}
	s := r.hub.NewStream()
	r.add(s, "p/", "p0", 2)
	require.Equal(t, []string{fmt.Sprintf("p/@%d: 2:p/a=1 3:p/a=2", r.store.Revision())}, r.drain(s))
	require.Positive(t, r.hub.caughtUpStore.Load())
}

// When the cache holds maxResources resources, a sweep makes room for a new one. The new resource's earlier
// events were not cached, so a watcher reads them from the store.
func TestSweepAtMaxResources(t *testing.T) {
	r := newRig(t, Config{WindowEvents: 1, WindowBytes: 1, Resources: route.Prefix("/registry")})
	full := map[string]*resource{}
	for i := range maxResources {
		path := fmt.Sprintf("/registry/r%d/", i)
		full[path] = r.hub.resources.getOrCreate([]byte(path))
		// Keep the map empty for speed: getOrCreate copies the whole map.
		r.hub.resources.byPath.Store(&map[string]*resource{})
	}
	r.hub.resources.byPath.Store(&full)
	r.put("/registry/late/a=1")
	require.Nil(t, r.hub.resources.get([]byte("/registry/late/")))
	r.hub.Sweep()
	r.hub.Sweep()
	r.put("/registry/late/a=2")
	require.NotNil(t, r.hub.resources.get([]byte("/registry/late/")))
	for range 2 * sectionBatches {
		r.put("x=0")
	}
	s := r.hub.NewStream()
	r.add(s, "/registry/late/", "/registry/late0", 2)
	require.Equal(t, []string{fmt.Sprintf("/registry/late/@%d: 2:/registry/late/a=1 3:/registry/late/a=2", r.store.Revision())}, r.drain(s))
}

// The cache may reach maxResources while getOrCreate waits for the lock. getOrCreate must then return nil. A full cache
// ignores the events of new resources, so a resource added now could have missed events.
func TestLimitIsCheckedUnderTheLock(t *testing.T) {
	rs := &newRig(t, Config{Resources: route.Prefix("/registry")}).hub.resources
	rs.mu.Lock()
	created := make(chan *resource)
	go func() { created <- rs.getOrCreate([]byte("/registry/late/")) }()
	require.Eventually(t, func() bool {
		stacks := make([]byte, 1<<20)
		return regexp.MustCompile(`Mutex\)\.Lock.*\n.*\n.*getOrCreate`).Match(stacks[:runtime.Stack(stacks, true)])
	}, time.Minute, time.Millisecond, "getOrCreate does not wait for the lock")
	before := rs.byPath.Load()
	full := map[string]*resource{}
	for i := range maxResources {
		full[fmt.Sprint(i)] = new(resource)
	}
	rs.byPath.Store(&full)
	defer rs.byPath.Store(before)
	rs.mu.Unlock()
	require.Nil(t, <-created)
}

// A resource with a very long path is not cached. Its watchers still get all events.
func TestLongPathIsNotCached(t *testing.T) {
	r := newRig(t, Config{Resources: route.Prefix("/registry")})
	name := "/registry/" + strings.Repeat("x", maxPathBytes)
	r.put(name + "/a=1")
	s := r.hub.NewStream()
	r.add(s, name+"/", name+"0", 2)
	require.Equal(t, []string{name + "/@2: 2:" + name + "/a=1"}, r.drain(s))
	require.Empty(t, *r.hub.resources.byPath.Load())
}
