package lease

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestSilenceDoesNotCount(t *testing.T) {
	clk := clock.NewManual(time.Unix(0, 0))
	le := New(Config{Clock: clk, MaxSilence: time.Second})
	le.Promote(0)
	le.Granted(1, 10)
	requireLeft := func(want int64) {
		t.Helper()
		require.Empty(t, le.Expired(1))
		_, left, err := le.TimeToLive(1)
		require.NoError(t, err)
		require.Equal(t, want, left)
	}

	// It does not matter who runs first after a pause.
	clk.Advance(time.Hour)
	requireLeft(9)
	require.Equal(t, time.Hour-time.Second, le.Serving())
	requireLeft(9)

	// A renewal during a silence gives the TTL, and no more.
	clk.Advance(time.Hour)
	_, _, err := le.Renew(t.Context(), 1)
	require.NoError(t, err)
	le.Serving()
	requireLeft(10)

	// Short silences count in full.
	for range 8 {
		clk.Advance(time.Second / 2)
		require.Zero(t, le.Serving())
	}

	// Each long silence counts a little, so that the lease expires even if all are long.
	for left := int64(6); left > 0; left-- {
		requireLeft(left)
		clk.Advance(time.Minute)
		le.Serving()
	}
	require.Equal(t, []int64{1}, le.Expired(1))
}

// Wait sleeps while the countdown stands still just before an expiry, and wakes when the countdown continues.
func TestWaitDuringSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		le := New(Config{MaxSilence: time.Second - time.Nanosecond})
		le.Promote(0)
		le.Granted(1, 1)
		done := make(chan error, 1)
		go func() { done <- le.Wait(t.Context()) }()
		<-clock.Real{}.After(time.Hour)
		require.Empty(t, done)
		le.Serving()
		require.NoError(t, <-done)
		require.Equal(t, []int64{1}, le.Expired(1))
	})
}
