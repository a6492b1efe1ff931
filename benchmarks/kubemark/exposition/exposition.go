package exposition

import (
	"io"
	"maps"
	"slices"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// Sample is one line of metrics in the Prometheus text format.
type Sample struct {
	Name   string
	Labels map[string]string
	Value  float64
}

// Parse reads samples from r, in no particular order. It returns only those for which keep(name) is true.
func Parse(r io.Reader, keep func(name string) bool) ([]Sample, error) {
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(r)
	if err != nil {
		return nil, err
	}
	all, err := expfmt.ExtractSamples(&expfmt.DecodeOptions{}, slices.Collect(maps.Values(families))...)
	var samples []Sample
	for _, s := range all {
		name := string(s.Metric[model.MetricNameLabel])
		if !keep(name) {
			continue
		}
		delete(s.Metric, model.MetricNameLabel)
		labels := map[string]string{}
		for label, value := range s.Metric {
			labels[string(label)] = string(value)
		}
		samples = append(samples, Sample{name, labels, float64(s.Value)})
	}
	return samples, err
}
