package stats

import (
	"cmp"
	"fmt"
	"math"
	"slices"
)

// Summary summarises several measurements.
type Summary struct {
	Median, Low, High float64
}

// Summarize summarizes measurements, ignoring NaN. Without measurements, all fields are NaN.
func Summarize(xs []float64) Summary {
	sorted := slices.DeleteFunc(slices.Sorted(slices.Values(xs)), math.IsNaN)
	n := len(sorted)
	if n == 0 {
		return Summary{math.NaN(), math.NaN(), math.NaN()}
	}
	median := sorted[n/2]
	if n%2 == 0 {
		median = (sorted[n/2-1] + sorted[n/2]) / 2
	}
	return Summary{median, sorted[0], sorted[n-1]}
}

// String returns the median, followed by the minimum and maximum in parentheses if they differ.
func (s Summary) String() string {
	switch {
	case math.IsNaN(s.Median):
		return "-"
	case s.Low == s.High:
		return Format(s.Median)
	}
	return fmt.Sprintf("%s (%s-%s)", Format(s.Median), Format(s.Low), Format(s.High))
}

// Format formats x with three significant digits, but at most two decimals. It never drops digits before the decimal
// point.
func Format(x float64) string {
	switch size := math.Abs(x); {
	case size >= 99.95:
		return fmt.Sprintf("%.0f", x)
	case size >= 9.995:
		return fmt.Sprintf("%.1f", x)
	default:
		return fmt.Sprintf("%.2f", x)
	}
}

// Ratios returns xs[i]/ys[i] for each index that both slices have. It skips zero divisors.
func Ratios(xs, ys []float64) []float64 {
	n := min(len(xs), len(ys))
	ratios := make([]float64, 0, n)
	for i := range n {
		if ys[i] != 0 {
			ratios = append(ratios, xs[i]/ys[i])
		}
	}
	return ratios
}

// Quantile returns the q-quantile of a sorted slice, using the nearest-rank method. For an empty slice, it returns the
// zero value.
func Quantile[T cmp.Ordered](sorted []T, q float64) T {
	if len(sorted) == 0 {
		var zero T
		return zero
	}
	i := int(math.Ceil(q*float64(len(sorted)))) - 1
	return sorted[min(max(i, 0), len(sorted)-1)]
}
