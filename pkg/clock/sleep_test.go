package clock

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSleep(t *testing.T) {
	c := NewManual(start)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	woken := make(chan error)
	sleep := func() {
		go func() { woken <- Sleep(ctx, c, time.Minute) }()
		c.WaitForTimers(1)
	}
	require.NoError(t, Sleep(ctx, c, 0))

	sleep()
	c.Advance(time.Minute - 1)
	require.Equal(t, 1, c.Timers())
	c.Advance(1)
	require.NoError(t, <-woken)

	sleep()
	cancel()
	require.ErrorIs(t, <-woken, context.Canceled)
	require.Zero(t, c.Timers())
	require.ErrorIs(t, Sleep(ctx, c, 0), context.Canceled)
}
