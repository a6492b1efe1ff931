package link

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
)

// A crowd that waits for a sequencer makes few attempts, and ends at once when the wait is over.
func TestRetriesTakeTurns(t *testing.T) {
	const numRequests = 2000
	for name, want := range map[string]error{
		"served": nil, "stopped": group.ErrStopped, "canceled": context.Canceled, "timed out": group.ErrTimeout,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				env := node.New(node.Config{TickInterval: 100 * time.Millisecond, ElectionTicks: 10})
				sl := NewSequencer(env, nil, nil, nil, nil, nil)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				var numAttempts atomic.Int64
				var isServing atomic.Bool
				results := make(chan error, numRequests)
				for range numRequests {
					go func() {
						results <- sl.Retry(ctx, func(context.Context) error {
							numAttempts.Add(1)
							if !isServing.Load() {
								return group.ErrNotSequencer
							}
							return nil
						})
					}()
				}
				synctest.Wait()
				numAttempts.Store(0)
				const numIntervals = 50
				for range numIntervals {
					synctest.Sleep(RetryInterval)
					sl.NotifyChanged()
				}
				require.GreaterOrEqual(t, numAttempts.Load(), int64(numIntervals))
				require.LessOrEqual(t, numAttempts.Load(), int64(3*numIntervals*maxPollers))
				require.Empty(t, results)

				switch name {
				case "served":
					isServing.Store(true)
				case "stopped":
					env.Stop()
				case "canceled":
					cancel()
				default:
					synctest.Sleep(env.RequestTimeout() - numIntervals*RetryInterval)
				}
				synctest.Sleep(2 * RetryInterval)
				require.Len(t, results, numRequests)
				for range numRequests {
					require.ErrorIs(t, <-results, want)
				}
			})
		})
	}
}
