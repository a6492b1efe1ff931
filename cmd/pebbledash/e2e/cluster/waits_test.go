package cluster

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// program returns the program under test, and marks the test as parallel.
func program(t *testing.T) *server.Binary {
	t.Helper()
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	t.Parallel()
	return server.Program(t)
}

func clientOf(t *testing.T, s *server.Server) *clientv3.Client {
	t.Helper()
	return etcdclient.New(t, clientv3.Config{}, s.Endpoint())
}

// roles returns the leader, its id, and the other members.
func roles(t *testing.T, members server.Cluster) (leader *server.Server, id uint64, others server.Cluster) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	i, id, err := etcdclient.Connect(t, nil, members.Endpoints()...).Leader(ctx)
	require.NoError(t, err)
	return members[i], id, members.Without(members[i])
}

// writesDuring calls event while clients keep writing to all groups, and returns the write errors. It checks that each
// acknowledged write was applied exactly once.
func writesDuring(t *testing.T, members []*server.Server, event func()) (failures []error) {
	t.Helper()
	var (
		writers sync.WaitGroup
		counts  []*atomic.Int64
		mu      sync.Mutex // guards failures and longest
		longest time.Duration
		clk     clock.Real
	)
	running, stop := context.WithCancel(t.Context())
	defer writers.Wait()
	defer stop()
	for _, m := range members {
		c := clientOf(t, m)
		for _, resource := range []string{"pods", "events", "leases", "secrets"} {
			key := fmt.Sprintf("/registry/%s/%d", resource, clk.Now().UnixNano())
			done := new(atomic.Int64)
			counts = append(counts, done)
			writers.Go(func() {
				var tried int64
				for ; running.Err() == nil; tried++ {
					began := clk.Now()
					_, err := c.Put(t.Context(), key, "")
					mu.Lock()
					longest = max(longest, clk.Since(began))
					if err != nil {
						failures = append(failures, err)
					} else {
						done.Add(1)
					}
					mu.Unlock()
				}
				if r, err := c.Get(t.Context(), key); assert.NoError(t, err) && assert.Len(t, r.Kvs, 1) {
					assert.GreaterOrEqual(t, r.Kvs[0].Version, done.Load(), "a write is lost")
					assert.LessOrEqual(t, r.Kvs[0].Version, tried, "a write was applied twice")
				}
			})
		}
	}
	progress := func() {
		var before []int64
		for _, done := range counts {
			before = append(before, done.Load())
		}
		for i, done := range counts {
			require.Eventually(t, func() bool { return done.Load() >= before[i]+2 }, testTimeout, pollInterval, "writes make no progress")
		}
	}
	progress()
	event()
	progress()
	stop()
	writers.Wait()
	t.Logf("%d writes failed, the slowest took %v", len(failures), longest.Round(time.Millisecond))
	return failures
}

// TestWritesSurviveLeaderDisruption pauses, stops and removes the leader while clients write through the other members.
func TestWritesSurviveLeaderDisruption(t *testing.T) {
	binary := program(t)
	members := server.RunCluster(t, server.Config{
		Binary: binary.Path, Args: []string{"--election-timeout=10000", "--strict-reconfig-check=false"},
	}, 3)
	t.Run("paused", func(t *testing.T) {
		leader, _, others := roles(t, members)
		require.Empty(t, writesDuring(t, others, func() {
			require.NoError(t, leader.Signal(syscall.SIGSTOP))
			// The leader misses four pings, but the pause is too short for an election.
			<-clock.Real{}.After(4200 * time.Millisecond)
			require.NoError(t, leader.Signal(syscall.SIGCONT))
		}))
	})
	// etcd drops the writes that reach its leader during a leadership transfer.
	mayFail := binary.Target == server.Etcd
	t.Run("stopped", func(t *testing.T) {
		leader, _, others := roles(t, members)
		failures := writesDuring(t, others, func() {
			_, err := leader.Stop()
			require.NoError(t, err)
		})
		require.NoError(t, leader.Restart(t.Context()))
		require.True(t, mayFail || len(failures) == 0, "%v", failures)
	})
	t.Run("removed", func(t *testing.T) {
		_, id, others := roles(t, members)
		failures := writesDuring(t, others, func() {
			_, err := clientOf(t, others[0]).MemberRemove(t.Context(), id)
			require.NoError(t, err)
		})
		require.True(t, mayFail || len(failures) == 0, "%v", failures)
	})
}

// TestPausedLeaderIsReplaced pauses the leader until the others have replaced it. No write may be lost or applied
// twice.
func TestPausedLeaderIsReplaced(t *testing.T) {
	members := server.RunCluster(t, server.Config{Binary: program(t).Path}, 3)
	leader, _, others := roles(t, members)
	writesDuring(t, others, func() {
		require.NoError(t, leader.Signal(syscall.SIGSTOP))
		began := clock.Real{}.Now()
		roles(t, others)
		t.Logf("a new leader after %v", clock.Real{}.Since(began).Round(time.Millisecond))
	})
}
