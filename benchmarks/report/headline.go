package report

import (
	"fmt"
	"math"
	"slices"

	"github.com/pebbledash/pebbledash/benchmarks/record"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
	"github.com/pebbledash/pebbledash/benchmarks/svg"
)

// Headline is a figure in the overview. Less is better.
type Headline struct {
	Title string
	// Sheet is the table in the results, Row the row, and Metric the column.
	Sheet, Row, Metric string
}

// OrdinarySheet is the table that "make ordinary" saves.
const OrdinarySheet = "ordinary"

// Headlines lists the figures of the overview. They come from "make ordinary" and "make bench".
var Headlines = []Headline{
	{"ordinary cluster: CPU", OrdinarySheet, "3", "store CPU s"},
	{"ordinary cluster: memory", OrdinarySheet, "3", "store peak RSS MiB"},
	{"ordinary cluster: bytes written", OrdinarySheet, "3", "store written MB"},
	{"ordinary cluster: time of an update", OrdinarySheet, "3", "store update mean ms"},
	{"idle: CPU", "quiet", "3, idle", "CPU µs"},
	{"idle: memory", "quiet", "3, idle", "RSS MiB"},
	{"next write after the leader's death", "failover", "20", "next write ms"},
	{"saturated: CPU of a write", "capacity", "3", "CPU µs/op"},
	{"150,000 pods: p99 of a write", "pods", "3", "p99 ms"},
	{"150,000 pods: memory", "pods", "3", "RSS MiB"},
	{"150,000 pods: disk space", "pods", "3", "disk MiB"},
	{"150,000 pods: CPU of a write", "pods", "3", "CPU µs/op"},
	{"150,000 pods: time of a list", "chores", "3, list in pages", "took s"},
	{"150,000 pods: syncs of the log", "pods", "3", "log syncs/s"},
}

// ratio returns the median ratio of Pebbledash's figure to etcd's, in the last file that has both.
func (h Headline) ratio(files []*record.File) (_ float64, ok bool) {
	for _, f := range slices.Backward(files) {
		byPeer := map[string][]float64{}
		for _, r := range f.Rows {
			if r.Sheet == h.Sheet && r.Row == h.Row {
				byPeer[r.Peer] = r.Values[h.Metric]
			}
		}
		if ratios := finite(stats.Ratios(byPeer["pebbledash"], byPeer["etcd"])); len(ratios) > 0 {
			return stats.Summarize(ratios).Median, true
		}
	}
	return 0, false
}

// OverviewLabel describes the chart that Overview draws.
const OverviewLabel = "Pebbledash's figures divided by etcd's"

// Overview draws the headlines on a logarithmic scale. A dot has the colour of the better server.
func Overview(files []*record.File) *svg.Canvas {
	const (
		left = 250.0
		top  = 24.0
		row  = 22.0
	)
	var titles []string
	var ratios []float64
	for _, h := range Headlines {
		if ratio, ok := h.ratio(files); ok {
			titles = append(titles, h.Title)
			ratios = append(ratios, ratio)
		}
	}
	bottom := top + float64(len(ratios))*row
	s := &svg.Canvas{Width: left + 500, Height: bottom + axisHeight}
	x := svg.NewScale(slices.Concat(ratios, []float64{0.01, 5}), left, s.Width-60, svg.Log)
	s.XAxis(x, 6, top, bottom)
	s.Line(x.At(1), top, x.At(1), bottom, "axis", "")
	s.Text(x.At(1)-8, top-8, "end", "tick", "Pebbledash is better")
	s.Text(x.At(1)+8, top-8, "start", "tick", "etcd is better")
	for i, ratio := range ratios {
		y := top + (float64(i)+0.5)*row
		color := svg.ColorOf("pebbledash")
		if ratio > 1 {
			color = svg.ColorOf("etcd")
		}
		s.Text(left-10, y+4, "end", "name", titles[i])
		s.Line(x.At(1), y, x.At(ratio), y, "spread", color)
		s.Dot(x.At(ratio), y, color, titles[i])
		s.Text(s.Width-6, y+4, "end", "value", fmt.Sprintf("%.2f ×", ratio))
	}
	return s
}

func finite(xs []float64) []float64 {
	return slices.DeleteFunc(slices.Clone(xs), func(x float64) bool { return math.IsNaN(x) || math.IsInf(x, 0) })
}
