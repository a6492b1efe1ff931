package faults

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
)

// row holds the results of one program under one fault.
type row struct {
	fault, program     string
	measuredFrom       string
	members            int
	failed             bool // the trial failed without a violation
	duration           time.Duration
	faults             int
	ops                int
	unknown            int
	revisions          int
	gaps               int
	events             int
	watches            int
	violations         int
	truncated          int // log truncations; a lower bound
	restored           int // restored snapshots: of a group, or of etcd's whole store
	stages             []string
	interruptionCounts map[interruptionCase]int
	recoveryTimes      []time.Duration // for each injected fault, the time until the next successful write
	pause              time.Duration   // the longest time between two writes
}

// sum merges the rows that have the same fault and program.
func sum(rows []row) []row {
	var all []row
	for _, r := range rows {
		i := slices.IndexFunc(all, func(o row) bool { return o.fault == r.fault && o.program == r.program })
		if i < 0 {
			r.interruptionCounts = maps.Clone(r.interruptionCounts)
			all = append(all, r)
			continue
		}
		o := &all[i]
		o.failed = o.failed || r.failed
		o.duration += r.duration
		o.faults += r.faults
		o.ops += r.ops
		o.unknown += r.unknown
		o.revisions += r.revisions
		o.gaps += r.gaps
		o.events += r.events
		o.watches += r.watches
		o.violations += r.violations
		o.truncated += r.truncated
		o.restored += r.restored
		o.recoveryTimes = append(o.recoveryTimes, r.recoveryTimes...)
		o.pause = max(o.pause, r.pause)
		for c, n := range r.interruptionCounts {
			o.interruptionCounts[c] += n
		}
	}
	return all
}

// report prints a summary with one line for each fault and program.
func report(w io.Writer, rows []row) {
	if len(rows) == 0 {
		return
	}
	rows = sum(rows)
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "fault\tprogram\tmembers\tfaults\tduration\trequests\tunknown\trevisions\tgaps\tevents\ttruncated\trestored\tviolations\tnext write, median\tworst\tsince\tlongest pause")
	for _, r := range rows {
		median := ""
		worst := ""
		since := ""
		if len(r.recoveryTimes) > 0 {
			sorted := slices.Sorted(slices.Values(r.recoveryTimes))
			median = milliseconds(sorted[len(sorted)/2])
			worst = milliseconds(sorted[len(sorted)-1])
			since = r.measuredFrom
		}
		violations := fmt.Sprint(r.violations)
		if r.failed {
			violations += " FAILED"
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%v\t%d\t%d\t%d\t%d\t%d\t%d\t%d\t%s\t%s\t%s\t%s\t%s\n",
			r.fault, r.program, r.members, r.faults, r.duration.Round(time.Second/10), r.ops, r.unknown, r.revisions, r.gaps, r.events, r.truncated, r.restored, violations, median, worst, since, milliseconds(r.pause))
	}
	_ = table.Flush() // Ignore errors: this is only the test's own output.
	reportStages(w, rows)
}

// reportStages prints how often each interruption hit each stage.
func reportStages(w io.Writer, rows []row) {
	rows = slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return len(r.stages) == 0 })
	if len(rows) == 0 {
		return
	}
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprint(table, "\nin the middle of a\tprogram")
	for _, i := range interruptions {
		fmt.Fprintf(table, "\t%s", i.name)
	}
	fmt.Fprintln(table)
	for _, r := range rows {
		for _, stage := range r.stages {
			fmt.Fprintf(table, "%s\t%s", stage, r.program)
			for _, i := range interruptions {
				fmt.Fprintf(table, "\t%d", r.interruptionCounts[interruptionCase{stage, i.name}])
			}
			fmt.Fprintln(table)
		}
	}
	_ = table.Flush() // Ignore errors: this is only the test's own output.
}

// longestPause returns the longest time between two acknowledged writes.
func longestPause(ops []*checker.Op) time.Duration {
	var rets []time.Duration
	for _, o := range ops {
		if o.ProvesChange() {
			rets = append(rets, o.ReturnedAt)
		}
	}
	slices.Sort(rets)
	var longest time.Duration
	for i := 1; i < len(rets); i++ {
		longest = max(longest, rets[i]-rets[i-1])
	}
	return longest
}

func milliseconds(d time.Duration) string { return fmt.Sprintf("%d ms", d.Milliseconds()) }
