package report

import (
	"fmt"
	"io"
	"math"
	"text/tabwriter"

	"github.com/pebbledash/pebbledash/benchmarks/record"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// Verdict is the result for a goal.
type Verdict struct {
	Goal
	// Measured summarizes the values or ratios to compare with Bound. Measured.Median is NaN if nothing was measured.
	Measured stats.Summary
	// File names the result file from which Measured was computed.
	File string
}

// Met reports whether the goal was measured and met.
func (v Verdict) Met() bool {
	if v.AtLeast {
		return v.Measured.Median >= v.Bound
	}
	return v.Measured.Median <= v.Bound
}

// Unknown reports whether the goal was not measured.
func (v Verdict) Unknown() bool { return math.IsNaN(v.Measured.Median) }

// Status returns the verdict as a short text, such as "not measured".
func (v Verdict) Status() string {
	switch {
	case v.Unknown():
		return "not measured"
	case v.Met():
		return "met"
	}
	return "NOT MET"
}

// BoundText returns the bound as text, with its comparison sign.
func (v Verdict) BoundText() string {
	sign := "≤"
	if v.AtLeast {
		sign = "≥"
	}
	text := fmt.Sprintf("%s %v", sign, v.Bound)
	if v.BaselineRow != "" {
		text += " × that of " + v.BaselineRow
	} else if !v.Absolute {
		text += " × etcd's"
	}
	return text
}

// Judge judges each goal by the latest result that measures it.
func Judge(goals []Goal, files []*record.File) []Verdict {
	verdicts := make([]Verdict, len(goals))
	for i, g := range goals {
		verdicts[i] = Verdict{Goal: g, Measured: stats.Summarize(nil)}
		for _, f := range files { // files is sorted oldest first, so the latest result wins.
			measured := g.measure(f)
			if len(measured) > 0 {
				verdicts[i].Measured, verdicts[i].File = stats.Summarize(measured), f.Name
			}
		}
	}
	return verdicts
}

// WriteGoals prints a table of the verdicts, followed by the number of goals that are met.
func WriteGoals(w io.Writer, verdicts []Verdict) error {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "figure to reach\twanted\tmeasured\t\tfrom")
	met, known := 0, 0
	for _, v := range verdicts {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", v.Title, v.BoundText(), v.Measured, v.Status(), v.File)
		if !v.Unknown() {
			known++
			if v.Met() {
				met++
			}
		}
	}
	fmt.Fprintf(table, "%d of %d met, %d not measured\n", met, len(verdicts), len(verdicts)-known)
	return table.Flush()
}
