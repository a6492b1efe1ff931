package call

import (
	"context"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/internal/memory"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/route"
)

const stepBytes = 64 << 10

func newTestClaims(budget *memory.Budget) *Claims {
	refusals := NewRefusalLog(slog.New(slog.DiscardHandler), clock.Real{})
	return NewClaims(budget, route.NewPlanes(route.DefaultEtcdPrefix), 2<<20, refusals)
}

// A crowd of answers of unknown size drops little work, and all get through.
func TestCrowdLosesLittleWork(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	synctest.Test(t, func(t *testing.T) {
		const (
			crowd = 300
			steps = 128
		)
		budget := memory.NewBudget(128 << 20)
		claims := newTestClaims(budget)
		var numSteps atomic.Int64
		var calls sync.WaitGroup
		for range crowd {
			calls.Go(func() {
				c := claims.New(t.Context(), service.EncodedCopies)
				defer c.Close()
				assert.NoError(t, c.Run(func() error {
					for i := range steps {
						numSteps.Add(1)
						_ = clock.Sleep(c, clock.Real{}, time.Microsecond) // All calls advance equally fast.
						if err := c.Need((i + 1) * stepBytes); err != nil {
							return err
						}
					}
					return nil
				}))
			})
		}
		calls.Wait()
		require.Less(t, numSteps.Load(), int64(crowd*steps*5/4))
		require.Zero(t, budget.UsedBytes())
	})
}

// A call that waits for a turn holds no memory, and may leave. Other resources have their own turns.
func TestWaitForTurn(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	synctest.Test(t, func(t *testing.T) {
		budget := memory.NewBudget(128 << 20)
		claims := newTestClaims(budget)
		open := func(flow uint64) *Claim {
			c := claims.New(t.Context(), 1)
			c.SetFlow(flow)
			return c
		}
		first := open(1)
		require.True(t, first.awaitTurn(t.Context()))
		require.True(t, open(2).awaitTurn(t.Context()))

		second := open(1)
		require.NoError(t, second.Need(1<<20))
		ctx, leave := context.WithCancel(t.Context())
		leave()
		require.False(t, second.awaitTurn(ctx))
		require.Zero(t, budget.UsedBytes())
		first.Close()
		require.True(t, second.awaitTurn(t.Context()))
	})
}
