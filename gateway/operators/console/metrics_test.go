package console

import (
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/admission"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

func TestOverviewReadsOnlyItsMetrics(t *testing.T) {
	reg := prometheus.NewRegistry()
	_, err := admission.New(admission.Config{MaxInflight: 100, MaxMutatingInflight: 100, Registerer: reg, Clock: clock.Real{}})
	require.NoError(t, err)
	watches := promauto.With(reg).NewGauge(prometheus.GaugeOpts{Name: watchesMetric})
	promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{Name: "other", Help: watchesMetric}, func() float64 {
		t.Error("another metric was read")
		return 0
	})
	c := &console{shownMetrics: gathererOfShown(reg)}
	watches.Set(3)
	var s state
	require.NoError(t, c.measure(&s))
	require.EqualValues(t, 3, s.Watches)
	seats := 0.0
	for _, l := range s.Levels {
		seats += l.Seats
	}
	require.Positive(t, seats)
}
