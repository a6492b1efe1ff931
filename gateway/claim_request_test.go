package gateway

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/call"
	"github.com/pebbledash/pebbledash/gateway/internal/memory"
)

const (
	stormKey  = "/registry/example.com/reports/default/r"
	secretKey = "/registry/secrets/default/s"
)

// Writes behind a hung disk count whatever their size and path, without seats, and also after their callers have left.
func TestStormLeavesMemoryToOthers(t *testing.T) {
	const budget = 8 << 20
	for _, valueBytes := range []int{10_000, 50_000} {
		t.Run(fmt.Sprint(valueBytes), func(t *testing.T) {
			withEachPath(t, func(t *testing.T, choosePath func(*Server)) { //nolint:thelper // It is the body of a test.
				r := newAsyncRig(t, Config{})
				s, addr := serve(t, Config{RequestMemoryBytes: budget, RequestTimeout: time.Hour}, r.member, choosePath)
				t.Cleanup(r.release)
				kv := pb.NewKVClient(dial(t, addr))
				ctx := testContext(t)
				r.stuck.Store(true)
				var writers sync.WaitGroup
				writers.Go(func() {
					_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(secretKey)})
					assert.NoError(t, err)
				})
				require.Eventually(t, r.blocked.Load, time.Minute, time.Millisecond)

				stormCtx, leave := context.WithCancel(ctx)
				var storm sync.WaitGroup
				var isRefused atomic.Bool
				for n := int64(1); !isRefused.Load(); n++ {
					require.LessOrEqual(t, n*int64(valueBytes), int64(budget), "the writes are not counted")
					storm.Go(func() {
						_, err := kv.Put(stormCtx, &pb.PutRequest{Key: []byte(stormKey), Value: make([]byte, valueBytes)})
						if stormCtx.Err() == nil {
							assert.ErrorIs(t, err, rpctypes.ErrGRPCRequestTooManyRequests) //nolint:testifylint // It is another goroutine.
							isRefused.Store(true)
						}
					})
					require.Eventually(t, func() bool { return isRefused.Load() || r.numQueued(t) == n }, time.Minute, 100*time.Microsecond)
				}
				numQueued := r.numQueued(t)
				require.Greater(t, numQueued*int64(valueBytes), int64(budget/2))
				leave()
				storm.Wait()
				require.Eventually(t, func() bool { return numRunning(t, s) == 1 }, time.Minute, time.Millisecond)
				_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(stormKey), Value: make([]byte, valueBytes)})
				require.ErrorIs(t, err, rpctypes.ErrGRPCRequestTooManyRequests, "the abandoned writes are still in memory")

				writers.Go(func() {
					_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(secretKey), Value: make([]byte, 200_000)})
					assert.NoError(t, err)
				})
				require.Eventually(t, func() bool { return r.numQueued(t) > numQueued }, time.Minute, time.Millisecond)
				r.release()
				writers.Wait()
				awaitNoClaims(t, s)
			})
		})
	}
}

// Large writes behind a hung disk wait at their sender, and other writes of the connection pass them. All succeed in the end.
func TestBurstOfLargeWritesWaits(t *testing.T) {
	const (
		budget     = 8 << 20
		valueBytes = 500_000
		n          = 60
	)
	withEachPath(t, func(t *testing.T, choosePath func(*Server)) { //nolint:thelper // It is the body of a test.
		r := newAsyncRig(t, Config{})
		s, addr := serve(t, Config{RequestMemoryBytes: budget, RequestTimeout: time.Hour}, r.member, choosePath)
		t.Cleanup(r.release)
		kv := pb.NewKVClient(dial(t, addr))
		ctx := testContext(t)
		var writers sync.WaitGroup
		put := func(key string, bytes int) {
			writers.Go(func() {
				_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: make([]byte, bytes)})
				assert.NoError(t, err)
			})
		}
		awaitWrites := func(want int64) {
			require.Eventually(t, func() bool { return r.numQueued(t)+int64(s.memory.NumWaiting()) == want }, time.Minute, time.Millisecond)
		}
		r.stuck.Store(true)
		put(secretKey, 0)
		require.Eventually(t, r.blocked.Load, time.Minute, time.Millisecond)
		for range n {
			put(stormKey, valueBytes)
		}
		awaitWrites(n)
		numWaiting := s.memory.NumWaiting()
		require.GreaterOrEqual(t, numWaiting, n-budget/2/valueBytes)
		put(stormKey, 1000)
		put(secretKey, valueBytes)
		awaitWrites(n + 2)
		require.Equal(t, numWaiting, s.memory.NumWaiting())
		r.release()
		writers.Wait()
		awaitNoClaims(t, s)
	})
}

// numQueued returns the number of writes that wait in the member's groups.
func (r *asyncRig) numQueued(t *testing.T) int64 {
	t.Helper()
	return int64(sumOfMetric(t, r.registry, "pebbledash_group_proposals_pending"))
}

// numRunning returns the number of calls that have begun and not ended.
func numRunning(t *testing.T, s *Server) (n float64) {
	t.Helper()
	return sumOfMetric(t, s.cfg.Gatherer, "grpc_server_started_total") - sumOfMetric(t, s.cfg.Gatherer, "grpc_server_handled_total")
}

// The backstop acts on memory that no claim knows of.
func TestBackstop(t *testing.T) {
	const limit = 256 << 20
	var numShrunk, shedBytes, residentBytes atomic.Int64
	r := newAsyncRig(t, Config{RequestMemoryBytes: limit / 4})
	b := &call.Backstop{
		Budget: r.server.memory, LimitBytes: limit, Log: r.server.Log,
		Measure:      func() (memory.Usage, error) { return memory.Usage{ResidentBytes: residentBytes.Load()}, nil },
		ShrinkCaches: func() { numShrunk.Add(1) },
		Shed:         func(bytes int) { shedBytes.Add(int64(bytes)) },
	}
	ctx, stop := context.WithCancel(testContext(t))
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	residentBytes.Store(limit * 95 / 100)
	running.Go(func() { b.Run(ctx) })
	require.Eventually(t, func() bool { return numShrunk.Load() > 0 && shedBytes.Load() > 0 }, time.Minute, time.Millisecond)

	large := &pb.PutRequest{Key: []byte(stormKey), Value: make([]byte, 1200<<10)}
	largeErr := make(chan error, 1)
	go func() {
		_, err := r.Put(ctx, large)
		largeErr <- err
	}()
	require.Eventually(t, r.server.memory.HasWaitingUploads, time.Minute, time.Millisecond)
	_, err := r.Put(ctx, &pb.PutRequest{Key: []byte(secretKey), Value: make([]byte, 200_000)})
	require.NoError(t, err)

	residentBytes.Store(limit / 4)
	require.Eventually(t, func() bool { return r.server.memory.Pressure() == memory.PressureNone }, time.Minute, time.Millisecond)
	require.NoError(t, <-largeErr)
}

// sumOfMetric adds up the series of a metric that have all the given values of labels.
func sumOfMetric(t *testing.T, g prometheus.Gatherer, name string, values ...string) (sum float64) {
	t.Helper()
	families, err := g.Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			missing := slices.Clone(values)
			for _, label := range m.GetLabel() {
				missing = slices.DeleteFunc(missing, func(v string) bool { return v == label.GetValue() })
			}
			if len(missing) == 0 {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return sum
}
