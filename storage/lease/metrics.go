package lease

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics holds etcd's lease metrics, under etcd's names.
type metrics struct {
	granted, revoked, renewed, expired prometheus.Counter
	ttl                                prometheus.Histogram
}

func newMetrics(reg prometheus.Registerer, le *Lessor) metrics {
	auto := promauto.With(reg)
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_lease_leases",
		Help: "The number of leases.",
	}, func() float64 { return float64(le.Len()) })
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_lease_pending_revocations",
		Help: "The number of leases that have expired and wait for their revocation to be applied.",
	}, func() float64 {
		le.mu.RLock()
		defer le.mu.RUnlock()
		return float64(le.revoking)
	})
	return metrics{
		granted: auto.NewCounter(prometheus.CounterOpts{
			Name: "etcd_debugging_lease_granted_total",
			Help: "The total number of granted leases.",
		}),
		revoked: auto.NewCounter(prometheus.CounterOpts{
			Name: "etcd_debugging_lease_revoked_total",
			Help: "The total number of revoked leases.",
		}),
		renewed: auto.NewCounter(prometheus.CounterOpts{
			Name: "etcd_debugging_lease_renewed_total",
			Help: "The number of renewed leases seen by the leader.",
		}),
		expired: auto.NewCounter(prometheus.CounterOpts{
			Name: "etcd_debugging_server_lease_expired_total",
			Help: "The total number of expired leases.",
		}),
		ttl: auto.NewHistogram(prometheus.HistogramOpts{ //nolint:promlinter // The name is etcd's.
			Name: "etcd_debugging_lease_ttl_total",
			Help: "Bucketed histogram of lease TTLs.",
			// One second to three months.
			Buckets: prometheus.ExponentialBuckets(1, 2, 24),
		}),
	}
}
