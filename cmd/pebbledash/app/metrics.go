package app

import (
	"math"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/gateway/operators"
	"github.com/pebbledash/pebbledash/gateway/serving"
)

// register adds metrics for the expiry times of the client-facing and peer certificates.
func (cs *certificates) register(reg prometheus.Registerer) {
	for side, files := range map[string]*serving.TLS{"clients": cs.clients, "members": cs.members} {
		promauto.With(reg).NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "pebbledash", Subsystem: "serving", Name: "certificate_expiration_timestamp_seconds",
			Help:        "Time at which the first certificate for client or peer connections expires, or its trusted authority; +Inf if no certificate is in use.",
			ConstLabels: prometheus.Labels{"side": side},
		}, func() float64 {
			first, shown := files.Expiration()
			if !shown {
				return math.Inf(1)
			}
			return float64(first.Unix())
		})
	}
}

// operatorsConnections returns a gauge of the open connections to the operators' API. s is nil if the API is
// disabled.
func operatorsConnections(s *operators.Server) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_operators_connections", Help: "Number of open connections to --listen-operators-urls.",
	}, func() float64 {
		if s == nil {
			return 0
		}
		return float64(s.Connections())
	})
}
