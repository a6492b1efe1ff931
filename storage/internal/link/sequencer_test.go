package link

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/node"
)

func newIdleSequencer() *Sequencer {
	return NewSequencer(node.New(node.Config{TickInterval: 100 * time.Millisecond, ElectionTicks: 10}), nil, nil, nil, nil, nil)
}

// A crowd that waits for a sequencer makes few attempts, and ends at once when the wait is over.
func TestRetriesTakeTurns(t *testing.T) {
	const numRequests = 2000
	for name, want := range map[string]error{
		"served": nil, "overloaded": group.ErrTooManyRequests,
		"stopped": group.ErrStopped, "canceled": context.Canceled, "timed out": group.ErrTimeout,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				sl := newIdleSequencer()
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
							return want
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
				require.LessOrEqual(t, numAttempts.Load(), int64(1200), "the requests do not take turns")
				require.Empty(t, results)

				switch name {
				case "served", "overloaded":
					isServing.Store(true)
				case "stopped":
					sl.env.Stop()
				case "canceled":
					cancel()
				default:
					synctest.Sleep(sl.env.RequestTimeout() - numIntervals*RetryInterval)
				}
				synctest.Sleep(3 * RetryInterval)
				require.Len(t, results, numRequests)
				for range numRequests {
					require.ErrorIs(t, <-results, want)
				}
			})
		})
	}
}

// A full link refuses some requests while others are answered. Those answers do not make the refused ones spin.
func TestAnswersDoNotHastenRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const numRequests = 100
		const numIntervals = 10
		sl := newIdleSequencer()
		defer sl.env.Stop()
		var numAttempts atomic.Int64
		for range numRequests {
			go func() {
				err := sl.Retry(context.WithoutCancel(t.Context()), func(context.Context) error {
					numAttempts.Add(1)
					return group.ErrNotSequencer
				})
				assert.ErrorIs(t, err, group.ErrStopped)
			}()
		}
		synctest.Wait()
		numAttempts.Store(0)
		for range 20 * numIntervals {
			require.NoError(t, sl.Retry(t.Context(), func(context.Context) error { return nil }))
			synctest.Sleep(RetryInterval / 20)
		}
		require.InDelta(t, numRequests*numIntervals, numAttempts.Load(), numRequests)
	})
}
