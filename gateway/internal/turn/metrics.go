package turn

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// register adds the metrics that show how full q is.
func (q *Queue) register() {
	gauge := func(name, help string, value func() int) {
		promauto.With(q.cfg.Registerer).NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "pebbledash", Subsystem: "turn", Name: name, Help: help, ConstLabels: prometheus.Labels{"queue": q.cfg.Name},
		}, func() float64 { return float64(value()) })
	}
	gauge("running_calls", "Pages, searches and reads of the history that are running.", func() int { return len(q.running) })
	gauge("running_calls_limit", "Limit of running_calls.", func() int { return q.cfg.Turns })
	gauge("waiting_calls", "Calls that wait for other calls to end, or for a leader.", func() int { return int(q.numWaiting.Load()) })
	gauge("waiting_calls_limit", "Limit of waiting_calls.", func() int { return MaxWaiting })
	if q.cfg.MaxUnsentBytes > 0 {
		gauge("unsent_bytes", "Memory of the finished answers that wait for their readers.", func() int { return int(q.unsentBytes.Load()) })
		gauge("unsent_limit_bytes", "Limit of unsent_bytes.", func() int { return q.cfg.MaxUnsentBytes })
	}
}
