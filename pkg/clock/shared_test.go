package clock_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestSharedTickers(t *testing.T) {
	const ms = time.Millisecond
	for period, want := range map[time.Duration][]time.Duration{
		100 * ms: {200 * ms, 300 * ms, 400 * ms, 500 * ms},
		250 * ms: {300 * ms, 600 * ms, 800 * ms, 1100 * ms},
		// These would be distorted.
		50 * ms:  {80 * ms, 130 * ms, 180 * ms, 230 * ms},
		150 * ms: {180 * ms, 330 * ms, 480 * ms, 630 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := clock.NewShared(clock.Real{}, 100*ms)
			began := c.Now()
			first := c.NewTicker(time.Hour)
			<-c.After(30 * ms)
			ticker := c.NewTicker(period)
			first.Stop()
			for _, at := range want {
				require.Equal(t, at, (<-ticker.C()).Sub(began), "period %v", period)
			}
			<-c.After(time.Second)
			ticker.Stop()
			require.Empty(t, ticker.C(), "a stopped ticker has no stale tick")

			// The beats end with the last ticker, or the test would not. They begin again with the next one.
			<-c.After(time.Second)
			ticker.Reset(time.Second)
			<-ticker.C()
			ticker.Stop()
			<-c.After(time.Second)
		})
	}
}
