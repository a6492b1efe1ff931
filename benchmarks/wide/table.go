//go:build linux

package main

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// tolerated is the greatest ratio that counts as even.
const tolerated = 1.2

// writeTable prints the cells that etcd has, and then the others. Failed cells come first, and then the worst ratios.
func writeTable(w io.Writer, cells []*cell) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, isOwn := range []bool{false, true} {
		some := slices.DeleteFunc(slices.Clone(cells), func(c *cell) bool { return c.row.IsOwn != isOwn })
		if len(some) == 0 {
			continue
		}
		slices.SortStableFunc(some, func(a, b *cell) int { return cmp.Compare(-a.judged().worst(), -b.judged().worst()) })
		if isOwn {
			fmt.Fprint(table, "\nRatios to the small store. Those of a job that grows (*) are divided by its growth.\n")
		} else {
			fmt.Fprint(table, "\nRatios to etcd.\n")
		}
		header := []string{"CPU", "time", "allocated", "CPU µs", "time µs", "allocated KB", "cell"}
		if len(some[0].results) > 1 {
			header = append([]string{"CPU before", "time before"}, header...)
			fmt.Fprintln(table, "before:", summary(some, 0))
		}
		fmt.Fprintf(table, "now: %s\n\n%s\n", summary(some, len(some[0].results)-1), strings.Join(header, "\t"))
		for _, c := range some {
			fmt.Fprintln(table, strings.Join(c.columns(), "\t"))
		}
	}
	return table.Flush()
}

// summary describes the results of one program.
func summary(cells []*cell, program int) string {
	var count, above, aboveOne int
	var cpuLogs, timeLogs float64
	for _, c := range cells {
		r := c.results[program]
		if r.err() != nil {
			continue
		}
		count++
		cpuLogs += math.Log(r.ratio(cpuCost))
		timeLogs += math.Log(r.ratio(timeCost))
		if r.worst() > 1 {
			aboveOne++
		}
		if r.worst() > tolerated {
			above++
		}
	}
	return fmt.Sprintf("%d cells, %d above 1 and %d above %v in CPU or time; geometric means: CPU %.2f, time %.2f",
		count, aboveOne, above, tolerated, math.Exp(cpuLogs/float64(count)), math.Exp(timeLogs/float64(count)))
}

func (c *cell) columns() (all []string) {
	add := func(figures ...float64) {
		for _, x := range figures {
			all = append(all, stats.Summary{Median: x, Low: x, High: x}.String())
		}
	}
	if len(c.results) > 1 {
		add(c.results[0].ratio(cpuCost), c.results[0].ratio(timeCost))
	}
	r := c.judged()
	median := func(kind int) float64 { return stats.Summarize(r.own.costs(kind)).Median }
	add(r.ratio(cpuCost), r.ratio(timeCost), r.ratio(allocatedCost), median(cpuCost), median(timeCost), median(allocatedCost)/1000)
	name := c.name()
	if r.growth != 1 {
		name += " *"
	}
	switch {
	case r.own.err != nil:
		name += fmt.Sprintf(" FAILED: %.300q", r.own.err)
	case r.reference.err != nil:
		name += fmt.Sprintf(" FAILED in the reference: %.300q", r.reference.err)
	}
	return append(all, name)
}
