//go:build linux

package faults

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
)

var (
	weeklyFlag = flag.String("weekly", "", "clusters for TestRoutineMaintenance, as MEMBERSxMEGABYTES,...")
	choresFlag = flag.String("chores", "", "a regular expression for the chores of TestRoutineMaintenance")
)

const (
	// A client sends a request every callInterval, without waiting for earlier responses. Each request times out after
	// callTimeout.
	callInterval, callTimeout = 20 * time.Millisecond, 10 * time.Second
	// callBytes is the size of the values that clients write. fillBytes is the size of the values that fill the store
	// beforehand.
	callBytes, fillBytes = 1000, 32_000
)

// resources lists Kubernetes resources that are stored in different raft groups.
var resources = []string{"pods", "leases", "events", "configmaps"}

// TestRoutineMaintenance is the benchmark behind "make bench-weekly". It fails only if an operation in maintenanceTasks
// cannot be completed.
func TestRoutineMaintenance(t *testing.T) {
	if *weeklyFlag == "" {
		t.Skip("only with -weekly")
	}
	skipUnlessNamespaces(t)
	if !canThrottle() {
		t.Skip("needs " + throttleFile)
	}
	wanted, err := regexp.Compile(*choresFlag)
	require.NoError(t, err)
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	defer table.Flush()
	fmt.Fprintln(table, "cluster\tchore\tprogram\ttook, s\twrites: failed\tpause, ms\tslowest, ms\treads: failed\tpause, ms\tslowest, ms\tnot alive\trestarts")
	for shape := range strings.SplitSeq(*weeklyFlag, ",") {
		var size, megabytes int
		_, err := fmt.Sscanf(shape, "%dx%d", &size, &megabytes)
		require.NoError(t, err, shape)
		lines := make([]string, len(maintenanceTasks))
		for _, program := range programs(t) {
			t.Run(shape+"/"+string(program.Target), func(t *testing.T) {
				s := newStatefulSet(t, program, size)
				s.fill(megabytes)
				for i, task := range maintenanceTasks {
					if wanted.MatchString(task.name) {
						t.Log(s.clk.Now().Format(time.TimeOnly), task.name)
						lines[i] += fmt.Sprintf("%s\t%s\t%s\t%s\n", shape, task.name, program.Target, s.measure(task.do))
					}
				}
			})
		}
		fmt.Fprint(table, strings.Join(lines, ""))
	}
}

func resourceKey(name string, i int) string {
	return fmt.Sprintf("/registry/%s/%s/%06d", resources[i%len(resources)], name, i)
}

func randomValue(size int) string {
	value := make([]byte, size)
	_, _ = rand.Read(value)
	return string(value)
}

// fill writes values that cannot be compressed, and waits until every member has them.
func (s *statefulSet) fill(megabytes int) {
	leader, _ := s.roles()
	ctx, cancel := context.WithTimeout(s.t.Context(), 10*waitTimeout)
	defer cancel()
	var puts errgroup.Group
	puts.SetLimit(32)
	for i := range megabytes * 1e6 / fillBytes {
		puts.Go(func() error {
			return etcdclient.Retry(ctx, func(ctx context.Context) error {
				_, err := leader.lib.Put(ctx, resourceKey("fill", i), randomValue(fillBytes))
				return err
			})
		})
	}
	require.NoError(s.t, puts.Wait())
	s.awaitServed()
}

// awaitServed returns when all pods are ready, and have applied a write.
func (s *statefulSet) awaitServed() {
	s.awaitReady(0, s.pods...)
	for _, p := range s.pods {
		s.await(func(ctx context.Context) error {
			_, err := p.lib.Put(ctx, "served", p.name)
			return err
		})
	}
}

// measure runs a maintenance task while one client writes and another reads. It returns the measurements as
// tab-separated columns.
func (s *statefulSet) measure(task func(*statefulSet)) string {
	s.probeFailures.Store(0)
	s.restarts.Store(0)
	var clients sync.WaitGroup
	defer clients.Wait()
	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()
	writes, reads := s.newCaller(), s.newCaller()
	clients.Go(func() {
		writes.run(ctx, func(ctx context.Context, key string) (any, error) {
			return writes.lib.Put(ctx, key, randomValue(callBytes))
		})
	})
	clients.Go(func() {
		reads.run(ctx, func(ctx context.Context, key string) (any, error) { return reads.lib.Get(ctx, key) })
	})
	<-s.clk.After(time.Second)
	began := s.clk.Now()
	task(s)
	s.awaitServed()
	took := s.clk.Since(began)
	<-s.clk.After(time.Second)
	stop()
	clients.Wait()
	return fmt.Sprintf("%.0f\t%s\t%s\t%d\t%d", took.Seconds(), writes.summarize("writes"), reads.summarize("reads"), s.probeFailures.Load(), s.restarts.Load())
}

// caller is a client that knows all endpoints, as kube-apiserver does.
type caller struct {
	set *statefulSet
	lib *clientv3.Client

	mu sync.Mutex // guards the fields below
	// failures counts failed requests by their error.
	failures map[string]int
	// lastSuccess is the time of the last successful request.
	lastSuccess time.Time
	// pause is the longest interval without a successful request.
	pause time.Duration
	// longestPauseEnd is the time of the successful request that ended that interval.
	longestPauseEnd time.Time
	// slowest is the duration of the slowest request.
	slowest time.Duration
}

func (s *statefulSet) newCaller() *caller {
	var endpoints []string
	for _, p := range s.pods {
		endpoints = append(endpoints, p.endpoint())
	}
	lib, err := dialTLS(s.clientTLS, endpoints...)
	require.NoError(s.t, err)
	return &caller{set: s, lib: lib, failures: map[string]int{}, lastSuccess: s.clk.Now()}
}

// run sends requests until ctx ends, and waits for their outcomes.
func (c *caller) run(ctx context.Context, call func(ctx context.Context, key string) (any, error)) {
	defer c.lib.Close()
	var calls sync.WaitGroup
	defer calls.Wait()
	ticker := c.set.clk.NewTicker(callInterval)
	defer ticker.Stop()
	for i := 0; ctx.Err() == nil; i++ {
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), callTimeout)
			defer cancel()
			began := c.set.clk.Now()
			_, err := call(ctx, resourceKey("load", i%100))
			c.recordResult(began, err)
		})
		<-ticker.C()
	}
	c.recordResult(c.set.clk.Now(), nil) // Count the time since the last answer as a pause too.
}

func (c *caller) recordResult(began time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.set.clk.Now()
	c.slowest = max(c.slowest, now.Sub(began))
	if err != nil {
		c.failures[err.Error()]++
		return
	}
	if pause := now.Sub(c.lastSuccess); pause > c.pause {
		c.pause, c.longestPauseEnd = pause, now
	}
	c.lastSuccess = now
}

// summarize logs the longest pause and the errors. It returns three columns: failed requests, longest pause and slowest
// request.
//
// REQUIRES: run has returned.
func (c *caller) summarize(kind string) string {
	c.set.t.Logf("  %s paused for %d ms until %s", kind, c.pause.Milliseconds(), c.longestPauseEnd.Format("15:04:05.000"))
	failed := 0
	for _, text := range slices.Sorted(maps.Keys(c.failures)) {
		failed += c.failures[text]
		c.set.t.Logf("  %d %s: %s", c.failures[text], kind, text)
	}
	return fmt.Sprintf("%d\t%d\t%d", failed, c.pause.Milliseconds(), c.slowest.Milliseconds())
}
