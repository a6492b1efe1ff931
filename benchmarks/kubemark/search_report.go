//go:build linux

package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
)

// writeSearches prints the steps of each search, and then the answers.
func (r *report) writeSearches(w io.Writer) error {
	head := []string{
		"nodes", "new pods/s", "renewals/s", "change p99 ms", "store p99 ms", "sync p99 ms", "written MB/s",
		"CPU: store", "apiserver", "others", "idle %", "SLOs",
	}
	var answers [][]string
	for _, store := range r.plan.stores {
		for _, turn := range r.results[store] {
			found := turn.findings
			var rows [][]string
			for _, l := range found.pods {
				rows = append(rows, l.row())
			}
			for _, l := range found.nodes {
				if !slices.Contains(found.pods, l) {
					rows = append(rows, l.row())
				}
			}
			if err := table(w, store, head, rows); err != nil {
				return err
			}
			answers = append(answers,
				answer(store, found.nodes, "-max-nodes", func(l *level) string { return fmt.Sprint(l.nodes, " nodes") }),
				answer(store, found.pods, "-max-rate", func(l *level) string { return fmt.Sprintf("%.4g new pods a second", l.rate) }))
		}
	}
	title := fmt.Sprintf("within the SLOs: nodes with %.4g new pods a second, and new pods with %d nodes", r.plan.rate, r.plan.nodes)
	return table(w, title, []string{"", "carries", "not", "the limit was"}, answers)
}

func (l *level) row() []string {
	changes, _ := worst(l.latencies, "changes")
	breach, _ := l.breach()
	seconds := l.took.Seconds()
	return []string{
		fmt.Sprint(l.nodes), fmt.Sprintf("%.4g", l.rate), fmt.Sprintf("%.0f", l.renewals/seconds),
		millis(changes.P99), millis(l.storeP99), millis(l.syncP99), fmt.Sprintf("%.1f", l.writtenBytes/1e6/seconds),
		fmt.Sprintf("%.2f", l.storeCores), fmt.Sprintf("%.2f", l.apiCores), fmt.Sprintf("%.2f", l.otherCores),
		fmt.Sprintf("%.0f", 100*l.idleShare), cmp.Or(breach, "kept"),
	}
}

// answer returns a row with the greatest load that was carried, the load that was not, and the reason. boundFlag names
// the flag that ends a search which meets no limit.
func answer(store string, levels []*level, boundFlag string, describe func(*level) string) []string {
	carried := "-"
	broken := "-"
	for _, l := range levels {
		if l.isKept() {
			carried = describe(l)
		}
	}
	final := last(levels)
	if !final.isKept() {
		broken = describe(final)
	}
	return []string{store, carried, broken, cmp.Or(final.limit(), boundFlag)}
}
