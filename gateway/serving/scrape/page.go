package scrape

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// queuedMetrics is how far the collectors may run ahead.
const queuedMetrics = 1024

// A page holds the text of all series. The zero value is empty.
type page struct {
	// round counts the updates.
	round uint64
	// descs holds the descriptors of the last update.
	descs map[*prometheus.Desc]*descriptor
	// sorted holds the series of all descriptors, in the order of the page.
	sorted []*series
	// isUnsorted is set if a series has been added to sorted.
	isUnsorted bool

	// These fields are scratch space.
	metric dto.Metric
	key    []byte
	lines  bytes.Buffer
}

// A descriptor holds the series of a prometheus.Desc. Descriptors with different constant labels may share a name.
type descriptor struct {
	// family has no metrics.
	family *dto.MetricFamily
	// header holds the lines HELP and TYPE.
	header []byte
	// byKey holds the series by series.key.
	byKey map[string]*series
}

// A series is one metric. A histogram or a summary has several lines.
type series struct {
	descriptor *descriptor
	// key holds the values of the labels, each followed by a zero byte.
	key   string
	value value
	text  []byte
	// round is the last update that has seen the series.
	round uint64
}

// A value changes whenever the text of its series does.
type value struct{ bits, count uint64 }

// valueOf returns false if the text may change while the value stays.
func valueOf(m *dto.Metric) (value, bool) {
	switch {
	case m.TimestampMs != nil:
	case m.Counter != nil:
		return value{bits: math.Float64bits(m.Counter.GetValue())}, true
	case m.Gauge != nil:
		return value{bits: math.Float64bits(m.Gauge.GetValue())}, true
	case m.Histogram != nil:
		return value{math.Float64bits(m.Histogram.GetSampleSum()), m.Histogram.GetSampleCount()}, true
	}
	return value{}, false
}

// update collects the metrics, and reports whether all were valid. If not, the page must be dropped.
func (p *page) update(source prometheus.Collector) bool {
	p.round++
	metrics := make(chan prometheus.Metric, queuedMetrics)
	hasPanicked := false
	go func() {
		defer close(metrics)
		defer func() { hasPanicked = recover() != nil }()
		source.Collect(metrics)
	}()
	// The collectors hold locks, so they must be able to finish after a failure or a panic here.
	defer func() {
		for range metrics {
			continue
		}
	}()
	for m := range metrics {
		if !p.add(m) {
			return false
		}
	}
	p.sorted = slices.DeleteFunc(p.sorted, func(s *series) bool {
		if s.round != p.round {
			delete(s.descriptor.byKey, s.key)
		}
		return s.round != p.round
	})
	maps.DeleteFunc(p.descs, func(_ *prometheus.Desc, d *descriptor) bool { return len(d.byKey) == 0 })
	return !hasPanicked && p.sort()
}

// sort sorts the series, and reports whether they all differ.
func (p *page) sort() bool {
	if !p.isUnsorted {
		return true
	}
	p.isUnsorted = false
	compare := func(a, b *series) int {
		return cmp.Or(cmp.Compare(a.descriptor.family.GetName(), b.descriptor.family.GetName()), cmp.Compare(a.key, b.key))
	}
	slices.SortFunc(p.sorted, compare)
	for i := 1; i < len(p.sorted); i++ {
		if compare(p.sorted[i-1], p.sorted[i]) == 0 {
			return false
		}
	}
	return true
}

// add records the current state of a metric, and reports whether it is valid.
func (p *page) add(m prometheus.Metric) bool {
	p.metric.Reset()
	d := p.descriptorOf(m)
	if d == nil || m.Write(&p.metric) != nil {
		return false
	}
	p.key = p.key[:0]
	for _, label := range p.metric.Label {
		p.key = append(append(p.key, label.GetValue()...), 0)
	}
	s := d.byKey[string(p.key)]
	if s == nil {
		if !hasPlainLabels(&p.metric) {
			return false
		}
		s = &series{descriptor: d, key: string(p.key)}
		d.byKey[s.key] = s
		p.sorted = append(p.sorted, s)
		p.isUnsorted = true
	}
	if s.round == p.round {
		return false
	}
	s.round = p.round
	now, isTelling := valueOf(&p.metric)
	if isTelling && now == s.value && s.text != nil {
		return true
	}
	s.value = now
	lines, ok := p.format(&dto.MetricFamily{Name: d.family.Name, Type: d.family.Type})
	_, lines, _ = bytes.Cut(lines, []byte("\n")) // Drop the line TYPE.
	s.text = append(s.text[:0], lines...)
	return ok
}

// hasPlainLabels reports whether the names of m's labels are the same under each scheme of escaping.
func hasPlainLabels(m *dto.Metric) bool {
	return !slices.ContainsFunc(m.Label, func(l *dto.LabelPair) bool { return !model.LegacyValidation.IsValidLabelName(l.GetName()) })
}

// format returns the text of a family with p.metric. It is valid until the next call.
func (p *page) format(family *dto.MetricFamily) (_ []byte, ok bool) {
	p.lines.Reset()
	family.Metric = []*dto.Metric{&p.metric}
	_, err := expfmt.MetricFamilyToText(&p.lines, family)
	return p.lines.Bytes(), err == nil
}

// descriptorOf returns nil if m is invalid, or if its name needs escaping.
func (p *page) descriptorOf(m prometheus.Metric) *descriptor {
	desc := m.Desc()
	if d := p.descs[desc]; d != nil {
		return d
	}
	// Only a registry can read a Desc.
	registry := prometheus.NewRegistry()
	registry.MustRegister(single{m})
	families, err := registry.Gather()
	if err != nil || !model.LegacyValidation.IsValidMetricName(families[0].GetName()) {
		return nil
	}
	d := &descriptor{family: families[0], byKey: map[string]*series{}}
	var lines bytes.Buffer
	if _, err := expfmt.MetricFamilyToText(&lines, d.family); err != nil {
		return nil
	}
	for line := range bytes.Lines(lines.Bytes()) {
		if line[0] == '#' {
			d.header = append(d.header, line...)
		}
	}
	d.family.Metric = nil
	if p.descs == nil {
		p.descs = map[*prometheus.Desc]*descriptor{}
	}
	p.descs[desc] = d
	return d
}

// single is a collector of one metric.
type single struct{ metric prometheus.Metric }

func (single) Describe(chan<- *prometheus.Desc) {}

func (s single) Collect(to chan<- prometheus.Metric) { to <- s.metric }

// text returns a copy of the page.
func (p *page) text() []byte {
	parts := make([][]byte, 0, len(p.sorted)+len(p.descs))
	name := ""
	for _, s := range p.sorted {
		if name != s.descriptor.family.GetName() {
			name = s.descriptor.family.GetName()
			parts = append(parts, s.descriptor.header)
		}
		parts = append(parts, s.text)
	}
	return bytes.Join(parts, nil)
}
