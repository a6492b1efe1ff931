package report

import (
	"fmt"
	"html"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pebbledash/pebbledash/benchmarks/record"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
	"github.com/pebbledash/pebbledash/benchmarks/svg"
)

// section is a titled part of the report page. It has one chart for each of its metrics. The charts take their data
// from the result tables listed in section.sheets.
type section struct {
	title, text string
	sheets      []string
	metrics     []string
}

// sections lists the parts of the page, in order. Tables that belong to no section come at the end.
var sections = []section{
	{
		"Puts, transactions, gets", "One member; rows are load and connections/clients. Point: median of all turns; line: least to greatest.",
		[]string{"put256", "put1k", "put16k", "put100k", "put1m", "txn1k", "get1k", "get1k-serializable"},
		[]string{"CPU µs/op", "ops/s", "p50 ms", "p99 ms", "RSS MiB", "written B/op"},
	},
	{"Whole turns, one member", "", []string{"whole"}, totalsMetrics},
	{
		"Three members", "CPU, memory and bytes are sums over the members.",
		[]string{"put256-groups", "put1k-groups", "txn1k-groups"},
		[]string{"CPU µs/op", "ops/s", "p50 ms", "p99 ms", "RSS MiB", "written B/op"},
	},
	{"Whole turns, three members", "", []string{"whole-members"}, totalsMetrics},
	{
		"What kube-apiserver sends", "Open loop, from when each request was due.",
		[]string{"mix", "pods"},
		[]string{"p50 ms", "p99 ms", "worst ms", "CPU µs/op", "RSS MiB", "writes/s"},
	},
	{"The same by kind of request", "", []string{"mix-kinds"}, []string{"p50 ms", "p99 ms"}},
	{"An idle second, a write, a read", "", []string{"quiet"}, []string{"CPU µs", "system calls", "wake-ups", "peer segments", "RSS MiB"}},
	{"Saturated with pods", "", []string{"capacity"}, []string{"writes/s", "CPU µs/op", "RSS MiB", "lease p99 ms"}},
	{"The most nodes in time", "", []string{"mix-most"}, []string{"nodes"}},
	{"Reads through kube-apiserver", "", []string{"apiserver-reads"}, []string{"p50 ms", "p99 ms"}},
	{"The store below kube-apiserver", "", []string{"apiserver-calls"}, []string{"CPU µs/op", "RSS MiB"}},
	{
		"Watchers", "One event to so many watchers, at so many puts a second if the server can.",
		[]string{"fanout"},
		[]string{"CPU µs/event", "p50 ms", "p99 ms", "events/s", "puts/s", "RSS MiB"},
	},
	{"Single operations on a large store", "", []string{"chores"}, []string{"took s", "CPU s"}},
	{"A writer beside a compaction", "", []string{"compaction"}, []string{"p50 ms", "p99 ms", "worst ms", "compaction s"}},
	{"Bytes written in the long run", "", []string{"steady"}, []string{"written B/B", "CPU µs/op", "ops/s"}},
	{"The leader's end", "", []string{"failover"}, []string{"next write ms", "worst ms", "member back ms"}},
	{"Backups and restores", "", []string{"backup"}, []string{"took s", "server CPU s", "above idle MiB", "written MiB"}},
}

// Metrics returns the names of the metrics that the page plots for the given table.
func Metrics(sheet string) []string {
	var metrics []string
	for _, s := range sections {
		if slices.Contains(s.sheets, sheet) {
			metrics = append(metrics, s.metrics...)
		}
	}
	return metrics
}

var totalsMetrics = []string{"start ms", "CPU s", "written B/write", "disk MiB"}

// Page writes a self-contained HTML report to w. The report has charts of the given results, followed by the .txt files
// found in dir.
func Page(w io.Writer, dir string, files []*record.File) error {
	out := &strings.Builder{}
	out.WriteString(head)
	fmt.Fprintf(out, "<h2>%s</h2><figure>%s</figure>\n", OverviewLabel, Overview(files).Done(OverviewLabel))
	for _, s := range allSections(files) {
		writeSection(out, s, files)
	}
	if err := writeTexts(out, dir); err != nil {
		return err
	}
	out.WriteString("</main></body></html>\n")
	_, err := io.WriteString(w, out.String())
	return err
}

// allSections returns the page's predefined sections, plus a section for each result table that they do not show.
func allSections(files []*record.File) []section {
	all := slices.Clone(sections)
	isShown := func(sheet string) bool {
		return slices.ContainsFunc(all, func(s section) bool { return slices.Contains(s.sheets, sheet) })
	}
	for _, f := range files {
		for _, r := range f.Rows {
			if !isShown(r.Sheet) {
				all = append(all, section{r.Title, "", []string{r.Sheet}, slices.Sorted(maps.Keys(r.Values))})
			}
		}
	}
	return all
}

// rowsOf returns the rows of a table, and the names of the files that they come from.
func rowsOf(files []*record.File, sheet string) (rows []record.Row, from []string) {
	// Values from different runs are not comparable, so take each row from a single file.
	byRow := map[string]*record.File{}
	for _, f := range files { // The last file wins.
		for _, r := range f.Rows {
			if r.Sheet != sheet {
				continue
			}
			byRow[r.Row] = f
		}
	}
	for _, f := range files {
		for _, r := range f.Rows {
			if r.Sheet == sheet && byRow[r.Row] == f {
				rows = append(rows, r)
				if !slices.Contains(from, f.Name) {
					from = append(from, f.Name)
				}
			}
		}
	}
	return rows, from
}

// charts returns a chart for each metric that has data. axisTitle names the quantity that varies by row, such as
// "keys". fileNames lists the files that supplied the data.
func (s section) charts(files []*record.File) (charts []*chart, axisTitle string, fileNames []string) {
	for _, metric := range s.metrics {
		c := &chart{title: metric}
		for _, sheet := range s.sheets {
			rows, names := rowsOf(files, sheet)
			fileNames = append(fileNames, names...)
			for _, r := range rows {
				axisTitle = r.First
				summary := stats.Summarize(finite(r.Values[metric]))
				if math.IsNaN(summary.Median) {
					continue
				}
				name := r.Row
				if len(s.sheets) > 1 {
					name = strings.TrimSpace(sheet + " " + r.Row)
				}
				c.add(name, point{r.Peer, summary})
			}
		}
		if len(c.lines) > 0 {
			charts = append(charts, c)
		}
	}
	slices.Sort(fileNames)
	return charts, axisTitle, slices.Compact(fileNames)
}

func writeSection(out *strings.Builder, s section, files []*record.File) {
	charts, below, from := s.charts(files)
	if len(charts) == 0 {
		return
	}
	fmt.Fprintf(out, "<h2>%s</h2>\n", html.EscapeString(s.title))
	if s.text != "" {
		fmt.Fprintf(out, "<p>%s</p>\n", html.EscapeString(s.text))
	}
	out.WriteString(`<p class="legend">`)
	var all chart
	for _, c := range charts {
		all.lines = append(all.lines, c.lines...)
	}
	for _, p := range all.peers() {
		fmt.Fprintf(out, `<span><i style="background:%s"></i>%s</span>`, svg.ColorOf(p), html.EscapeString(p))
	}
	out.WriteString("</p>\n<div class=\"charts\">\n")
	for _, c := range charts {
		drawing := ""
		if c.numeric() && len(s.sheets) == 1 {
			c.sortNumeric()
			drawing = c.curves(below)
		} else {
			c.appendUnit(below)
			drawing = c.dots()
		}
		fmt.Fprintf(out, "<figure><figcaption>%s</figcaption>%s</figure>\n", html.EscapeString(c.title), drawing)
	}
	fmt.Fprintf(out, "</div>\n<p class=\"from\">from %s</p>\n", html.EscapeString(strings.Join(from, ", ")))
}

// writeTexts copies the .txt result files from dir into the HTML page.
func writeTexts(out *strings.Builder, dir string) error {
	names, err := filepath.Glob(filepath.Join(dir, "*.txt"))
	if err != nil {
		return err
	}
	out.WriteString("<h2>All results, as they were printed</h2>\n")
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		fmt.Fprintf(out, "<details><summary>%s</summary><pre>%s</pre></details>\n",
			html.EscapeString(strings.TrimSuffix(filepath.Base(name), ".txt")), html.EscapeString(string(text)))
	}
	return nil
}

const head = `<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8"><title>Pebbledash: benchmarks</title>
<meta name="viewport" content="width=device-width, initial-scale=1">
<style>
body{font:15px/1.45 system-ui,"DejaVu Sans",sans-serif;color:#222;background:#fff;margin:0}
main{max-width:1240px;margin:0 auto;padding:16px 24px}
h1{font-size:26px}h2{font-size:19px;margin:34px 0 6px;border-bottom:1px solid #ddd;padding-bottom:4px}
p{margin:4px 0 8px}
.charts{display:flex;flex-wrap:wrap;gap:14px 26px;align-items:flex-start}
figure{margin:0;max-width:100%;overflow-x:auto}figcaption{font-weight:600;font-size:13px;margin:6px 0 2px}
.legend span{margin-right:18px;font-size:13px;white-space:nowrap}
.legend i{display:inline-block;width:11px;height:11px;border-radius:6px;margin-right:6px}
.from{color:#777;font-size:12px}
details{margin:4px 0}pre{font-size:12px;overflow-x:auto;background:#f6f6f6;padding:8px}
svg{display:block}svg text{font-family:system-ui,"DejaVu Sans",sans-serif;fill:#333}
.tick{font-size:11px}.name{font-size:11.5px}.value{font-size:10px}svg .tick,svg .value{fill:#666}
.grid{stroke:#e3e3e3;stroke-width:1}.axis{stroke:#888;stroke-width:1}.spread{stroke-width:2;stroke-opacity:.45}
.curve{stroke-width:2}.band{fill:#f7f8fa}
</style></head><body><main>
<h1>Pebbledash beside etcd</h1>
<p>Made by <code>make bench-report</code> from the results that <code>benchmarks/run.sh -save</code> has kept. benchmarks/README.md explains the columns.</p>
`
