//go:build linux

package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// The aims of the isolation cells are reported, but do not decide the exit status.
const (
	// The quiet writes and their watches should be at most this much slower than on split etcds.
	aimedMedianGapMilliseconds = 5
	aimedP99GapMilliseconds    = 25
	// aimedEarlierRateRatio is for real values, and relative to the store of -before.
	aimedEarlierRateRatio = 0.8
)

// describeIsolation describes the storm and the disks of an isolation cell.
func describeIsolation(c cell, writers int) string {
	resource := strings.TrimSuffix(strings.TrimPrefix(c.isolation.prefix, "/registry/"), "/")
	text := fmt.Sprintf("%v, disk %s, %d writers of %s, values %s", c.isolation.duration, c.disk.name, writers, resource, c.values.name)
	switch {
	case c.usesFollower():
		text += fmt.Sprintf(", through a follower of %d members", c.members)
	case c.isolation.hasCompactions:
		text += fmt.Sprintf(", a compaction every %v", c.isolation.duration/compactionIntervals)
	case c.isolation.changesLimit:
		text += ", half the limit in the second third"
	}
	return text
}

// formatThirds returns the rates in the thirds of a cell, or an empty text if it has none.
func formatThirds(rates []float64) string {
	if len(rates) == 0 {
		return ""
	}
	return fmt.Sprintf(" (writes/s in the thirds: %s, %s, %s)", stats.Format(rates[0]), stats.Format(rates[1]), stats.Format(rates[2]))
}

// writeIsolationSummary prints a store's misses and the aims, and returns the number of misses. The arguments split and
// earlier hold the same cells as all, or none if that store has not run.
func writeIsolationSummary(out io.Writer, store string, all, split, earlier []comparison) int {
	judged := filter(all, func(c comparison) bool { return !c.cell.measuresProcessors() })
	missed := filter(judged, func(c comparison) bool { return len(c.misses()) > 0 })
	fmt.Fprintf(out, "\n%s meets the limits in %d of %d cells.\n", store, len(judged)-len(missed), len(judged))
	for _, c := range missed {
		fmt.Fprintf(out, "  MISS     %s: %s\n", c.cell, strings.Join(c.misses(), ", "))
	}
	aim := func(title string, others []comparison, applies func(cell) bool, judge func(ours, theirs figures) (bool, string)) {
		var lines []string
		met := 0
		for i, other := range others {
			if !applies(other.cell) {
				continue
			}
			label := "not met"
			isMet, text := judge(all[i].ours, other.ours)
			if isMet {
				label = "met"
				met++
			}
			lines = append(lines, fmt.Sprintf("  %-8s %s: %s\n", label, other.cell, text))
		}
		if len(lines) > 0 {
			fmt.Fprintf(out, "Aim: %s. Met in %d of %d cells.\n%s", title, met, len(lines), strings.Join(lines, ""))
		}
	}
	aim(fmt.Sprintf("within %d ms (median) and %d ms (p99) of split etcds", aimedMedianGapMilliseconds, aimedP99GapMilliseconds),
		split, func(c cell) bool { return !c.measuresProcessors() }, judgeGaps)
	aim(fmt.Sprintf("with real values, %v of the rate of -before", aimedEarlierRateRatio),
		earlier, func(c cell) bool { return c.values.name == realValues }, func(ours, theirs figures) (bool, string) {
			ratio := ours.rate / theirs.rate
			return ratio >= aimedEarlierRateRatio, fmt.Sprintf("%s of %s writes/s", stats.Format(ratio), stats.Format(theirs.rate))
		})
	return len(missed)
}

// judgeGaps reports whether our latencies are close enough to those of split etcds, and describes the differences.
func judgeGaps(ours, split figures) (bool, string) {
	medians := []float64{ours.isolation.quietMedian - split.isolation.quietMedian, ours.isolation.watchMedian - split.isolation.watchMedian}
	p99s := []float64{ours.quietP99 - split.quietP99, ours.isolation.watchP99 - split.isolation.watchP99}
	return slices.Max(medians) <= aimedMedianGapMilliseconds && slices.Max(p99s) <= aimedP99GapMilliseconds,
		fmt.Sprintf("writes %+.1f and %+.1f ms, watches %+.1f and %+.1f ms", medians[0], p99s[0], medians[1], p99s[1])
}
