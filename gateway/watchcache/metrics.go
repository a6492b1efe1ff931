package watchcache

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/storage/route"
)

// counts is the set of counters behind the hub's metrics. Prometheus reads them at scrape time.
type counts struct {
	watchers, keyBytes, streams, behind           atomic.Int64
	pending, sent                                 atomic.Int64
	overruns                                      atomic.Int64
	caughtUpWindow, caughtUpBuffer, caughtUpStore atomic.Int64
	prevKVReads                                   atomic.Int64
}

func (h *Hub) register(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	// These metrics keep etcd's names, although the linter complains about some of the names.
	gauge := func(name, help string, value *atomic.Int64) {
		auto.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "etcd_debugging", Subsystem: "mvcc", Name: name, Help: help,
		}, func() float64 { return float64(value.Load()) })
	}
	gauge("watcher_total", "Total number of watchers.", &h.watchers)
	gauge("watch_stream_total", "Total number of watch streams.", &h.streams)
	gauge("slow_watcher_total", "Total number of unsynced slow watchers.", &h.behind)
	gauge("pending_events_total", "Total number of pending events to be sent.", &h.pending)
	auto.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "etcd_debugging", Subsystem: "mvcc", Name: "events_total",
		Help: "Total number of events sent by this member.",
	}, func() float64 { return float64(h.sent.Load()) })

	cacheGauge := func(name, help string, value func() int64) {
		auto.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: "pebbledash", Subsystem: "watchcache", Name: name, Help: help,
		}, func() float64 { return float64(value()) })
	}
	cacheGauge("window_bytes", "Bytes of recent events in memory.", h.window.bytes.Load)
	cacheGauge("window_limit_bytes", "Maximum bytes of recent events to keep in memory (the limit for window_bytes).", h.window.limit)
	cacheGauge("window_events", "Recent events in memory.", h.window.events.Load)
	cacheGauge("watchers_limit", "Maximum number of watchers (the limit for etcd_debugging_mvcc_watcher_total).", func() int64 { return h.cfg.MaxWatchers })
	cacheGauge("watch_key_bytes", "Total length of the watchers' keys and range ends.", h.keyBytes.Load)
	cacheGauge("lag_revisions", "Revisions that have reached the watch cache but have not been distributed to watchers yet.", h.lag)
	count := func(name, help string, value *atomic.Int64, labels prometheus.Labels) {
		auto.NewCounterFunc(prometheus.CounterOpts{
			Namespace: "pebbledash", Subsystem: "watchcache", Name: name, Help: help, ConstLabels: labels,
		}, func() float64 { return float64(value.Load()) })
	}
	count("overruns_total",
		"Times that events were dropped from memory before they were sent to watchers, which forced all watchers to catch up.",
		&h.overruns, nil)
	count("previous_reads_total", "Number of times that a watch event's previous value (prev_kv) had to be read from "+
		"the store.", &h.prevKVReads, nil)
	const catchup = "Chunks of events that lagging watchers have read to catch up, by source."
	count("catchup_chunks_total", catchup, &h.caughtUpWindow, prometheus.Labels{"source": "window"})
	count("catchup_chunks_total", catchup, &h.caughtUpBuffer, prometheus.Labels{"source": "history"})
	count("catchup_chunks_total", catchup, &h.caughtUpStore, prometheus.Labels{"source": "store"})
	count("evicted_objects_total", "Times that the cached objects of a resource were evicted to free memory.", &h.resources.evicted, nil)
	cacheGauge("previous_bytes", "Memory used by cached previous values (prev_kv) and the events that they belong to, in "+
		"bytes.", h.attachments.bytes.Load)
	cacheGauge("previous_limit_bytes", "Maximum bytes of cached events that include their previous values (the limit for "+
		"previous_bytes).", h.attachments.limit)
	count("dropped_previous_total", "Previous values that were dropped to make room. Watchers read them from the store.",
		&h.attachments.dropped, nil)
	cacheGauge("bytes", "Bytes that the watch cache holds in memory for all resources: recent events, their previous values, "+
		"and cached objects.", h.resources.bytes.Load)
	cacheGauge("limit_bytes", "Limit of pebbledash_watchcache_bytes.", func() int64 { return h.cfg.MaxBytes })
	reg.MustRegister(&h.resources)
}

func resourceDesc(name, help string) *prometheus.Desc {
	return prometheus.NewDesc(prometheus.BuildFQName("pebbledash", "watchcache_resource", name), help, []string{"resource"}, nil)
}

// maxReportedResources limits how many resources get their own metrics, because time series are expensive.
const maxReportedResources = 200

var (
	descHits    = resourceDesc("hits_total", "Reads that were answered from memory.")
	descMisses  = resourceDesc("misses_total", "Reads that missed the cache and were answered from the store.")
	descBytes   = resourceDesc("bytes", "Bytes of recent events and objects in memory.")
	descEvents  = resourceDesc("events", "Recent events in memory.")
	descObjects = resourceDesc("objects", "Objects in memory, as of the last applied event.")
	descLag     = resourceDesc("lag_events", "Events not yet applied to the objects in memory. The next read applies them.")
)

// Describe implements prometheus.Collector.
func (rs *resources) Describe(descs chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{descHits, descMisses, descBytes, descEvents, descObjects, descLag} {
		descs <- d
	}
}

// Collect implements prometheus.Collector.
func (rs *resources) Collect(metrics chan<- prometheus.Metric) {
	for name, all := range rs.resourcesToReport() {
		var hits, misses, bytes, events, objects, lag int64
		for _, r := range all {
			count, size, behind := r.objects.count()
			hits += r.hits.Load()
			misses += r.misses.Load()
			objects += count
			lag += behind
			bytes += size + r.buffer.bytes.Load()
			events += r.buffer.nextSeq.Load() - r.buffer.oldest()
		}
		emit := func(d *prometheus.Desc, kind prometheus.ValueType, v int64) {
			metrics <- prometheus.MustNewConstMetric(d, kind, float64(v), name) //nolint:promlinter // The linter cannot follow a parameter.
		}
		emit(descHits, prometheus.CounterValue, hits)
		emit(descMisses, prometheus.CounterValue, misses)
		emit(descBytes, prometheus.GaugeValue, bytes)
		emit(descEvents, prometheus.GaugeValue, events)
		emit(descObjects, prometheus.GaugeValue, objects)
		emit(descLag, prometheus.GaugeValue, lag)
	}
}

// maxLabelBytes limits the length of a resource name in a metric label. It is large enough for any valid Kubernetes
// resource name, including the API group.
const maxLabelBytes = 320

// resourcesToReport returns the resources whose metrics are exported. If there are more than maxReportedResources, it
// prefers built-in resources, and then those that were cached first. Control planes share the names of resources.
func (rs *resources) resourcesToReport() map[string][]*resource {
	custom := func(r *resource) int { return min(1, strings.Count(r.name, ".")) }
	all := slices.SortedFunc(maps.Values(*rs.byPath.Load()), func(a, b *resource) int {
		return cmp.Or(cmp.Compare(custom(a), custom(b)), cmp.Compare(a.serial, b.serial))
	})
	// Skip inactive resources. Also skip names that are unfit for a metric label. Such names can occur
	// because they come from keys, which clients choose freely.
	byName := map[string][]*resource{}
	for _, r := range all {
		isInactive := r.activity() == 0 && r.buffer.bytes.Load() == 0 // Preloaded events are no activity.
		name := route.KubectlName(r.name)
		hasRoom := len(byName) < maxReportedResources || byName[name] != nil
		if !isInactive && hasRoom && len(name) <= maxLabelBytes && utf8.ValidString(name) {
			byName[name] = append(byName[name], r)
		}
	}
	return byName
}

// lag returns the number of published revisions that have yet to be fanned out to watchers.
func (h *Hub) lag() int64 {
	if h.watchers.Load() == 0 {
		return 0
	}
	return max(0, h.window.published.Load()-h.fannedOutRev.Load())
}
