package exposition

import (
	"maps"
	"math"
	"slices"
	"strconv"
)

// Histogram is a cumulative histogram, as in Prometheus. Each bucket counts all values up to its upper bound.
type Histogram struct {
	// Buckets maps upper bounds to counts. The greatest bound is +Inf.
	Buckets map[float64]float64
	// Sum is the sum of all values.
	Sum float64
}

// Histograms sums the series of the named histogram, grouped by key(labels). A series with an empty key is skipped.
func Histograms(samples []Sample, name string, key func(labels map[string]string) string) map[string]Histogram {
	all := map[string]Histogram{}
	for _, s := range samples {
		if s.Name != name+"_bucket" && s.Name != name+"_sum" {
			continue
		}
		k := key(s.Labels)
		if k == "" {
			continue
		}
		h, ok := all[k]
		if !ok {
			h.Buckets = map[float64]float64{}
		}
		if s.Name == name+"_sum" {
			h.Sum += s.Value
		} else if bound, err := strconv.ParseFloat(s.Labels["le"], 64); err == nil {
			h.Buckets[bound] += s.Value
		}
		all[k] = h
	}
	return all
}

// Since returns h minus an earlier reading of the same histogram.
func (h Histogram) Since(earlier Histogram) Histogram {
	d := Histogram{Buckets: map[float64]float64{}, Sum: h.Sum - earlier.Sum}
	for bound, n := range h.Buckets {
		d.Buckets[bound] = n - earlier.Buckets[bound]
	}
	return d
}

// Plus returns the sum of two histograms.
func (h Histogram) Plus(other Histogram) Histogram {
	d := Histogram{Buckets: map[float64]float64{}, Sum: h.Sum + other.Sum}
	maps.Copy(d.Buckets, h.Buckets)
	for bound, n := range other.Buckets {
		d.Buckets[bound] += n
	}
	return d
}

// Count returns the number of values.
func (h Histogram) Count() float64 { return h.Buckets[math.Inf(1)] }

// Mean returns the mean of the values, or NaN if there are none.
func (h Histogram) Mean() float64 { return h.Sum / h.Count() }

// Quantile estimates the quantile q, as PromQL's histogram_quantile does. It returns NaN if h is empty.
func (h Histogram) Quantile(q float64) float64 {
	rank := q * h.Count()
	if h.Count() <= 0 {
		return math.NaN()
	}
	low := 0.0
	below := 0.0
	for _, bound := range slices.Sorted(maps.Keys(h.Buckets)) {
		n := h.Buckets[bound]
		switch {
		case n < rank:
			low = bound
			below = n
		case math.IsInf(bound, 1):
			return low
		case n == below:
			return bound
		default:
			return low + (bound-low)*(rank-below)/(n-below)
		}
	}
	return low
}
