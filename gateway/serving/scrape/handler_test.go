package scrape

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"
)

func get(t *testing.T, h http.Handler, url string, header http.Header) (status int, _ http.Header, body string) {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	r.Header = header
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	w.Header().Del("Content-Length")
	if w.Header().Get("Content-Encoding") != "gzip" {
		return w.Code, w.Header(), w.Body.String()
	}
	text, err := gzip.NewReader(w.Body)
	require.NoError(t, err)
	b, err := io.ReadAll(text)
	require.NoError(t, err)
	return w.Code, w.Header(), string(b)
}

// collectorFunc is an unchecked collector.
type collectorFunc func(chan<- prometheus.Metric)

func (collectorFunc) Describe(chan<- *prometheus.Desc)      {}
func (f collectorFunc) Collect(to chan<- prometheus.Metric) { f(to) }

func TestAnswersAreThoseOfPrometheus(t *testing.T) {
	reg := prometheus.NewRegistry()
	auto := promauto.With(reg)
	counters := auto.NewCounterVec(prometheus.CounterOpts{Name: "calls_total", Help: "Two\n# lines."}, []string{"method", "code"})
	histogram := auto.NewHistogram(prometheus.HistogramOpts{Name: "call_seconds", Help: "Time."})
	summary := auto.NewSummary(prometheus.SummaryOpts{Name: "pause_seconds", Help: "Pauses.", Objectives: map[float64]float64{0.5: 0.1}})
	gauge := auto.NewGauge(prometheus.GaugeOpts{Name: "bytes", ConstLabels: prometheus.Labels{"group": "b"}}) //nolint:promlinter // It has no help on purpose.
	auto.NewGauge(prometheus.GaugeOpts{Name: "bytes", ConstLabels: prometheus.Labels{"group": "a"}})
	var descs []*prometheus.Desc
	reg.MustRegister(collectorFunc(func(to chan<- prometheus.Metric) {
		for _, desc := range descs {
			to <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, 1) //nolint:promlinter // The names are made at run time.
		}
	}))
	newDesc := func(name string) *prometheus.Desc { return prometheus.NewDesc(name, "Help.", nil, nil) }
	h := NewHandler(reg)
	general := promhttp.HandlerFor(reg, promhttp.HandlerOpts{})
	for step, change := range []func(){
		func() {},
		func() { counters.WithLabelValues("Put", "OK").Inc() },
		func() { counters.WithLabelValues("Put", "OK").Inc() },
		func() { counters.WithLabelValues("P\"u\nt", "O").Inc() },
		func() { counters.WithLabelValues("Pu", "OK").Inc() },
		func() { histogram.Observe(0) },
		func() { summary.Observe(3) },
		func() { gauge.Set(-0.5) },
		func() { counters.DeleteLabelValues("Put", "OK") },
		counters.Reset,
		func() { descs = append(descs, newDesc("extra")) },
		func() { descs = append(descs, descs[0]) },
		func() { descs[1] = newDesc("extra") },
		func() { descs[1] = newDesc("with.dot") },
		func() { descs = nil },
	} {
		change()
		for _, header := range []http.Header{
			{},
			{"Accept-Encoding": {"gzip"}, "Accept": {"application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.2"}},
			{"Accept-Encoding": {"identity"}},
			{"Accept-Encoding": {"deflate, gzip, br"}},
			{"Accept-Encoding": {"gzip;q=0"}},
			{"Accept": {"application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited"}},
		} {
			for _, url := range []string{"/metrics", "/metrics?name[]=bytes"} {
				require.Equal(t, fmt.Sprint(get(t, general, url, header)), fmt.Sprint(get(t, h, url, header)), "step %d, %v", step, header)
			}
		}
	}
	require.Len(t, h.(*handler).page.descs, 4, "a descriptor without series is kept")

	reg.MustRegister(collectorFunc(func(chan<- prometheus.Metric) { panic("broken") }))
	status, _, _ := get(t, h, "/metrics", nil)
	require.Equal(t, http.StatusInternalServerError, status)
}

func TestUnchangedSeriesAreNotFormatted(t *testing.T) {
	reg := prometheus.NewRegistry()
	counters := promauto.With(reg).NewCounterVec(prometheus.CounterOpts{Name: "calls_total", Help: "Calls."}, []string{"method"})
	for i := range 1000 {
		counters.WithLabelValues(fmt.Sprint(i))
	}
	var p page
	require.True(t, p.update(reg))
	p.lines.Reset()
	require.True(t, p.update(reg))
	require.Zero(t, p.lines.Len())
}
