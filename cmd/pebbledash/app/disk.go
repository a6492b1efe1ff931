package app

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// newDiskFS returns the file system for the member's data.
func newDiskFS(registerer prometheus.Registerer) engine.FS {
	delays := prometheus.NewCounter(prometheus.CounterOpts{
		Name: "pebbledash_engine_disk_shaping_seconds_total",
		Help: "Time that syncs have waited to stay below the limit of a throttled disk.",
	})
	registerer.MustRegister(delays)
	return engine.ShapedFS(engine.OSFS(), clock.Real{}, func(d time.Duration) { delays.Add(d.Seconds()) })
}
