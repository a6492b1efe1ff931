package turn

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// A crowd waits without memory, and is served in order. Only the calls beyond MaxWaiting are refused.
func TestCrowdWaitsWithoutMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var claimed atomic.Int64
		q := NewQueue(Config{Turns: 1, ClaimBytes: 10, Reserve: func(_ context.Context, bytes int) (func(), error) {
			claimed.Add(int64(bytes))
			return func() { claimed.Add(-int64(bytes)) }, nil
		}})
		ctx, done, err := q.Take(t.Context())
		require.NoError(t, err)
		served := make(chan int, MaxWaiting)
		for i := range MaxWaiting {
			go func() {
				if _, done, err := q.Take(t.Context()); err == nil {
					served <- i
					done()
				}
			}()
			synctest.Wait()
		}
		_, _, err = q.Take(t.Context())
		require.ErrorIs(t, err, rpctypes.ErrGRPCRequestTooManyRequests)
		_, innerDone, err := q.Take(ctx)
		require.NoError(t, err, "a call that has its memory takes no second turn")
		innerDone()
		require.EqualValues(t, 10, claimed.Load())
		require.Empty(t, served)

		done()
		for i := range MaxWaiting {
			require.Equal(t, i, <-served)
		}
		synctest.Wait()
		require.Zero(t, claimed.Load())
	})
}

func TestMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reg := prometheus.NewRegistry()
		q := NewQueue(Config{Name: "a", Registerer: reg, Turns: 1, MaxUnsentBytes: 1 << 20, ReadIndex: func(ctx context.Context) (int64, error) {
			<-ctx.Done()
			return 0, ctx.Err()
		}})
		gauges := func() []float64 {
			synctest.Wait()
			families, err := reg.Gather()
			require.NoError(t, err)
			all := map[string]float64{}
			for _, f := range families {
				all[f.GetName()] = f.Metric[0].GetGauge().GetValue()
			}
			return []float64{all["pebbledash_turn_running_calls"], all["pebbledash_turn_waiting_calls"], all["pebbledash_turn_unsent_bytes"]}
		}
		sent, err := q.Answer(t.Context(), func(context.Context) int { return 5 })
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		_, done, err := q.Take(ctx)
		require.NoError(t, err)
		go func() { _, _, _ = q.Take(ctx) }()
		go func() { _, _ = q.AwaitLeader(ctx) }()
		require.Equal(t, []float64{1, 2, callBytes + 5}, gauges())
		cancel()
		synctest.Wait()
		done()
		sent()
		require.Equal(t, []float64{0, 0, 0}, gauges())
	})
}

func TestFailuresKeepNoTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refusal := errors.New("no memory")
		stopping := make(chan struct{})
		q := NewQueue(Config{Turns: 1, Stopping: stopping, Reserve: func(context.Context, int) (func(), error) { return func() {}, refusal }})
		_, _, err := q.Take(t.Context())
		require.ErrorIs(t, err, refusal)
		refusal = nil
		require.Panics(t, func() { _, _ = q.Answer(t.Context(), func(context.Context) int { panic("a bug") }) })
		_, _, err = q.Take(t.Context())
		require.NoError(t, err)

		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		_, _, err = q.Take(canceled)
		require.ErrorIs(t, err, context.Canceled)
		close(stopping)
		_, _, err = q.Take(t.Context())
		require.ErrorIs(t, err, rpctypes.ErrGRPCStopped)
	})
}

// Slow readers hold no turn, but their answers are bounded.
func TestUnsentAnswersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue(Config{Turns: 1, MaxUnsentBytes: 4 << 20})
		var numBuilt atomic.Int64
		unsent := make(chan func(), 10)
		for range cap(unsent) {
			go func() {
				sent, _ := q.Answer(t.Context(), func(context.Context) int {
					numBuilt.Add(1)
					return 1<<20 - callBytes
				})
				unsent <- sent
			}()
		}
		synctest.Wait()
		require.Len(t, unsent, 4)
		require.EqualValues(t, 5, numBuilt.Load())
		for range cap(unsent) {
			(<-unsent)()
		}
		_, err := q.Answer(t.Context(), func(context.Context) int { return 1 << 30 })
		require.NoError(t, err, "an answer above the bound can be sent")
	})
}
