package admission

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// The metrics mirror kube-apiserver's. The prefix pebbledash_ replaces apiserver_, and the label "resource" replaces
// "flow_schema".

const flowcontrol = "pebbledash_flowcontrol_"

var (
	byClass    = []string{"priority_level"}
	byResource = []string{"priority_level", "resource"}

	descInflight = prometheus.NewDesc("pebbledash_current_inflight_requests",
		"Requests that are currently executing, by kind.", []string{"request_kind"}, nil)
	descExecuting = prometheus.NewDesc(flowcontrol+"current_executing_requests",
		"Requests that are currently executing.", byResource, nil)
	descSeats = prometheus.NewDesc(flowcontrol+"current_executing_seats",
		"Units of the concurrency limit that executing requests take.", byResource, nil)
	descWaiting = prometheus.NewDesc(flowcontrol+"current_inqueue_requests",
		"Requests that are currently waiting in a queue.", byResource, nil)
	descDispatched = prometheus.NewDesc(flowcontrol+"dispatched_requests_total",
		"Requests that were admitted.", byResource, nil)
	descRejected = prometheus.NewDesc(flowcontrol+"rejected_requests_total",
		"Requests that were refused, or were cancelled while waiting.", append(byResource, "reason"), nil)
	descLimit = prometheus.NewDesc(flowcontrol+"nominal_limit_seats",
		"Concurrency limit. A request takes one unit (seat) of it, and a large list takes several.", byClass, nil)
	descUsed = prometheus.NewDesc(flowcontrol+"current_limit_seats_used",
		"Units of the concurrency limit that are in use.", byClass, nil)
	descWaitingBytes = prometheus.NewDesc(flowcontrol+"current_inqueue_bytes",
		"Bytes of the requests that are currently waiting in a queue.", byClass, nil)

	descriptions = []*prometheus.Desc{
		descInflight, descExecuting, descSeats, descWaiting, descDispatched, descRejected,
		descLimit, descUsed, descWaitingBytes,
	}
)

func (l *Limiter) register(reg prometheus.Registerer) {
	if reg == nil {
		return
	}
	waits := promauto.With(reg).NewHistogramVec(prometheus.HistogramOpts{
		Name:    flowcontrol + "request_wait_duration_seconds",
		Help:    "Time that requests waited in a queue before they could run. Requests that were admitted immediately are not counted.",
		Buckets: []float64{.0002, .001, .005, .02, .05, .1, .2, .5, 1, 2, 5, 10, 15, 30},
	}, byClass)
	for c := Leases; c < numClasses; c++ {
		l.waits[c] = waits.WithLabelValues(c.String())
	}
	reg.MustRegister(collector{l})
}

// collector exports the limiter's counters to Prometheus.
type collector struct{ *Limiter }

// Describe implements prometheus.Collector.
func (c collector) Describe(to chan<- *prometheus.Desc) {
	for _, d := range descriptions {
		to <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(to chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, n int64, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(n), labels...) //nolint:promlinter // The linter cannot follow a parameter.
	}
	counter := func(d *prometheus.Desc, n int64, labels ...string) {
		to <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), labels...) //nolint:promlinter // The linter cannot follow a parameter.
	}
	kinds := map[string]int64{"mutating": 0, "readOnly": 0}
	for _, r := range c.allResources() {
		name := labelOf(r.name)
		for class := range r.counts {
			n := &r.counts[class]
			labels := []string{Class(class).String(), name}
			if n.dispatched.Load() == 0 && n.waiting.Load() == 0 && n.totalRejected() == 0 {
				continue
			}
			switch Class(class) {
			case Leases, Mutating:
				kinds["mutating"] += n.executing.Load()
			case ReadOnly, Lists:
				kinds["readOnly"] += n.executing.Load()
			default: // The classes Exempt and Passwords count as neither mutating nor read-only.
			}
			gauge(descExecuting, n.executing.Load(), labels...)
			gauge(descSeats, n.seats.Load(), labels...)
			gauge(descWaiting, n.waiting.Load(), labels...)
			counter(descDispatched, n.dispatched.Load(), labels...)
			for cause := range n.rejected {
				if numRejected := n.rejected[cause].Load(); numRejected > 0 {
					counter(descRejected, numRejected, append(labels, reasonNames[cause])...)
				}
			}
		}
	}
	for kind, n := range kinds {
		gauge(descInflight, n, kind)
	}
	for _, g := range c.allGates() {
		gauge(descLimit, g.limit, g.name)
		gauge(descUsed, seatsIn(g.state.Load()), g.name)
		gauge(descWaitingBytes, g.waitingBytes.Load(), g.name)
	}
}
