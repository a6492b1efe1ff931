//go:build linux

package main

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// The aims are reported, but do not decide the exit status.
const (
	// aimedRateRatio is for real pods on a disk that is limited by bytes.
	aimedRateRatio = 3
	// Where etcd's quiet p99 exceeds slowQuietMilliseconds, it should be aimedQuietFactor times ours.
	slowQuietMilliseconds = 500
	aimedQuietFactor      = 3
	// In a long cell, etcd's quiet p99 should be aimedLongQuietFactor times ours.
	aimedLongQuietFactor = 2
)

// The formats of the columns that follow the cell and the store.
const (
	shortColumns     = "%-6s %8s %6s %7s %-6s %9s %9s %7s %7s %7s %7s %9s  %s"
	longColumns      = "%8s %6s %7s %7s %7s %7s %-6s %9s %7s %9s %11s %5s  %s"
	isolationColumns = "%8s %6s %7s %7s %-6s %9s %9s %9s %5s  %s"
)

// table prints a row for each store and run. Its columns have fixed widths, so that a row can be printed at once. It may
// be used concurrently.
type table struct {
	cellWidth  int
	storeWidth int

	mu  sync.Mutex // guards out
	out io.Writer
}

func newTable(out io.Writer, p *plan) *table {
	t := &table{out: out, storeWidth: len("store")}
	for _, c := range p.cells {
		t.cellWidth = max(t.cellWidth, len(c.String()))
	}
	for _, s := range p.stores {
		t.storeWidth = max(t.storeWidth, len(s.name))
	}
	fmt.Fprintln(out)
	// If the output fails, the first row reports it.
	switch {
	case p.isIsolation:
		_ = t.print("cell", "store", isolationColumns, "writes/s", "ratio", "p50 ms", "p99 ms", "of", "watch p50", "watch p99",
			"failed", "idle", "verdict")
	case p.isLong:
		_ = t.print("cell", "store", longColumns, "writes/s", "ratio", "p50 ms", "p99 ms", "end p50", "end p99", "of",
			"failed", "stall s", "budget KB", "compactions", "idle", "verdict")
	default:
		_ = t.print("cell", "store", shortColumns, "run", "writes/s", "ratio", "p99 ms", "of", "lease p50", "lease p99",
			"failed", "ops/w", "KB/w", "syncs/w", "memtables", "verdict")
	}
	return t
}

func (t *table) print(cell, store, format string, columns ...any) error {
	line := fmt.Sprintf("%-*s  %-*s  ", t.cellWidth, cell, t.storeWidth, store) + fmt.Sprintf(format, columns...)
	t.mu.Lock()
	defer t.mu.Unlock()
	_, err := fmt.Fprintln(t.out, strings.TrimRight(line, " "))
	return err
}

// row prints a store's figures. The first store of a plan has no ratio.
func (t *table) row(c comparison, store, run string, hasRatio, hasVerdict bool) error {
	f := c.ours
	var ratio, verdict string
	if hasRatio {
		ratio = stats.Format(c.rateRatio())
	}
	if hasVerdict {
		verdict = "ok"
		if missed := c.misses(); len(missed) > 0 {
			verdict = "MISS " + strings.Join(missed, ", ")
		}
	}
	if f.firstFailure != nil {
		verdict += fmt.Sprintf(" (%.120v)", f.firstFailure)
	}
	failed := fmt.Sprintf("%.0f+%.0f", f.failed, f.quietFailed)
	if i := f.isolation; c.cell.isIsolation() {
		return t.print(c.cell.String(), store, isolationColumns, stats.Format(f.rate), ratio, stats.Format(i.quietMedian),
			stats.Format(f.quietP99), f.slowestResource, stats.Format(i.watchMedian), stats.Format(i.watchP99),
			failed, fmt.Sprintf("%.0f%%", 100*i.idleShare), strings.TrimSpace(verdict+formatThirds(i.thirds)))
	}
	if l := f.long; c.cell.isLong {
		return t.print(c.cell.String(), store, longColumns, stats.Format(f.rate), ratio,
			stats.Format(l.quietMedian), stats.Format(f.quietP99), stats.Format(l.endMedian), stats.Format(l.endP99), f.slowestResource,
			failed, formatKnown("%.2f", l.stallSeconds), formatKnown("%.0f", l.peakBudgetBytes/1000), fmt.Sprint(l.compactions),
			fmt.Sprintf("%.0f%%", 100*l.idleShare), verdict)
	}
	return t.print(c.cell.String(), store, shortColumns, run, stats.Format(f.rate), ratio, stats.Format(f.quietP99), f.slowestResource,
		stats.Format(f.leaseMedian), stats.Format(f.leaseP99),
		failed, fmt.Sprintf("%.3f", f.operations), stats.Format(f.bytes/1000), fmt.Sprintf("%.3f", f.diskFlushes),
		formatKnown("%v", f.memTableFlushes), verdict)
}

// formatKnown returns an empty text for NaN.
func formatKnown(format string, figure float64) string {
	if math.IsNaN(figure) {
		return ""
	}
	return fmt.Sprintf(format, figure)
}

// writeSummary prints a store's misses, its worst and best cells, and the aims. It returns the number of misses.
func writeSummary(out io.Writer, store string, all []comparison) int {
	missed := filter(all, func(c comparison) bool { return len(c.misses()) > 0 })
	fmt.Fprintf(out, "\n%s meets the limits in %d of %d cells.\n", store, len(all)-len(missed), len(all))
	line := func(label string, c comparison) {
		fmt.Fprintf(out, "  %-12s %s: %s writes/s, %s of etcd's %s; quiet p99 %s ms, etcd's %s\n", label, c.cell,
			stats.Format(c.ours.rate), stats.Format(c.rateRatio()), stats.Format(c.reference.rate),
			stats.Format(c.ours.quietP99), stats.Format(c.reference.quietP99))
	}
	for _, c := range missed {
		line("MISS "+strings.Join(c.misses(), "+"), c)
	}
	byRate := func(a, b comparison) int { return cmp.Compare(a.rateRatio(), b.rateRatio()) }
	byQuiet := func(a, b comparison) int {
		return cmp.Compare(a.ours.quietP99/a.quietLimit(), b.ours.quietP99/b.quietLimit())
	}
	line("worst rate", slices.MinFunc(all, byRate))
	line("best rate", slices.MaxFunc(all, byRate))
	line("worst p99", slices.MaxFunc(all, byQuiet))
	line("best p99", slices.MinFunc(all, byQuiet))

	aim := func(title string, applies, isMet func(comparison) bool) {
		cells := filter(all, applies)
		fmt.Fprintf(out, "Aim: %s. Met in %d of %d cells.\n", title, len(filter(cells, isMet)), len(cells))
		for _, c := range cells {
			label := "not met"
			if isMet(c) {
				label = "met"
			}
			line(label, c)
		}
	}
	if all[0].cell.isLong {
		aim("half of etcd's quiet p99", func(comparison) bool { return true },
			func(c comparison) bool { return aimedLongQuietFactor*c.ours.quietP99 <= c.reference.quietP99 })
		return len(missed)
	}
	aim("with real pods on a disk that is limited by bytes, three times etcd's rate",
		func(c comparison) bool {
			return c.cell.disk.name == bytesLimitedDisk && c.cell.values.name == realValues && c.cell.load != storm
		},
		func(c comparison) bool { return c.rateRatio() >= aimedRateRatio })
	aim("where etcd's quiet p99 exceeds half a second, a third of it",
		func(c comparison) bool { return c.reference.quietP99 > slowQuietMilliseconds },
		func(c comparison) bool { return aimedQuietFactor*c.ours.quietP99 <= c.reference.quietP99 })
	return len(missed)
}

func filter(all []comparison, matches func(comparison) bool) []comparison {
	return slices.DeleteFunc(slices.Clone(all), func(c comparison) bool { return !matches(c) })
}
