package node

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
)

func TestFirstFailureCounts(t *testing.T) {
	var reported []error
	e := New(Config{Fatal: func(err error) { reported = append(reported, err) }})
	first := errors.New("first")
	e.Fail(first)
	e.Fail(errors.New("second"))
	<-e.Failed()
	require.Equal(t, first, e.Err())
	require.Equal(t, []error{first}, reported)
	require.Error(t, e.StopCtx().Err())
}

func TestDatabasesStayOpenWhileHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := New(Config{})
		require.True(t, e.Hold())
		e.Stop()
		require.False(t, e.Hold())
		e.Run(func(context.Context) { t.Error("a worker has started after the stop") })

		var canClose atomic.Bool
		go func() {
			e.WaitForWorkers()
			canClose.Store(true)
		}()
		synctest.Wait()
		require.False(t, canClose.Load())
		e.Release()
		synctest.Wait()
		require.True(t, canClose.Load())
	})
}

func TestLongReadNoticesStop(t *testing.T) {
	e := New(Config{})
	err := e.WithDatabases(t.Context(), func(ctx context.Context) error {
		require.NoError(t, ctx.Err())
		e.Stop()
		return ctx.Err()
	})
	require.ErrorIs(t, err, group.ErrStopped)
	require.NoError(t, e.Err(), "a stop is no failure")
}
