//go:build linux

package main

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// The aims are reported, but do not decide the exit status.
const (
	// aimedRateRatio is for real pods on a disk that is limited by bytes.
	aimedRateRatio = 3
	// Where etcd's quiet p99 exceeds slowQuietMilliseconds, it should be aimedQuietFactor times ours.
	slowQuietMilliseconds = 500
	aimedQuietFactor      = 3
)

// table prints a row for each store and run. Its columns have fixed widths, so that a row can be printed at once.
type table struct {
	out        io.Writer
	cellWidth  int
	storeWidth int
	// err is the result of the last write.
	err error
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
	t.print("cell", "store", "run", "writes/s", "ratio", "p99 ms", "of", "failed", "ops/w", "KB/w", "syncs/w", "memtables", "verdict")
	return t
}

func (t *table) print(cell, store string, columns ...any) {
	line := fmt.Sprintf("%-*s  %-*s  ", t.cellWidth, cell, t.storeWidth, store)
	line += fmt.Sprintf("%-6s %8s %6s %7s %-6s %7s %7s %7s %7s %9s  %s", columns...)
	_, t.err = fmt.Fprintln(t.out, strings.TrimRight(line, " "))
}

// row prints a store's figures. The first store of a plan has no ratio.
func (t *table) row(c comparison, store, run string, hasRatio, hasVerdict bool) {
	f := c.ours
	var ratio, memTables, verdict string
	if hasRatio {
		ratio = stats.Format(c.rateRatio())
	}
	if !math.IsNaN(f.memTableFlushes) {
		memTables = fmt.Sprint(f.memTableFlushes)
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
	t.print(c.cell.String(), store, run, stats.Format(f.rate), ratio, stats.Format(f.quietP99), f.slowestResource,
		fmt.Sprintf("%.0f+%.0f", f.failed, f.quietFailed), fmt.Sprintf("%.3f", f.operations), stats.Format(f.bytes/1000),
		fmt.Sprintf("%.3f", f.diskFlushes), memTables, verdict)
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
