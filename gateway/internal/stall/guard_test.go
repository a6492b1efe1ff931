package stall

import (
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestStalledStreamGivesWay(t *testing.T) {
	stalled := prometheus.NewCounter(prometheus.CounterOpts{})
	m := NewMonitor(slog.New(slog.DiscardHandler), clock.Real{}, stalled)
	m.EvictAfter = time.Millisecond
	checks := 0
	guard := m.NewGuard(Limits{IsMemoryWanted: func() bool { checks++; return checks == 3 }})
	require.ErrorIs(t, guard.Wait(func() error { <-t.Context().Done(); return nil }), errEvicted)
	require.Equal(t, 3, checks)
	require.InDelta(t, 1, testutil.ToFloat64(stalled), 0)
}
