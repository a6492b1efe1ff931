package report

import (
	"encoding/xml"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/benchmarks/record"
)

// file returns a result with one row for each of two servers. mine and theirs hold one value per repetition.
func file(name, mode, sheet, row, metric string, mine, theirs []float64) *record.File {
	one := func(peer string, xs []float64) record.Row {
		return record.Row{Sheet: sheet, Title: "a title", First: "clients", Row: row, Peer: peer, Values: record.Values{metric: xs}}
	}
	return &record.File{Name: name, Mode: mode, Last: "etcd", Rows: []record.Row{one("pebbledash", mine), one("etcd", theirs)}}
}

func TestOverview(t *testing.T) {
	drawing := Overview([]*record.File{
		file("older", "pods", "pods", "3", "p99 ms", []float64{9}, []float64{1}),
		file("latest", "pods", "pods", "3", "p99 ms", []float64{1, 5, 9}, []float64{10, 20, 10}),
		file("without etcd", "pods", "pods", "3", "p99 ms", []float64{7}, nil),
		file("another row", "pods", "pods", "1", "p99 ms", []float64{3}, []float64{1}),
	}).File(OverviewLabel)
	checkDrawing(t, string(drawing))
	require.Equal(t, []string{"0.25 ×"}, regexp.MustCompile(`[\d.]+ ×`).FindAllString(string(drawing), -1))
}

func TestCharts(t *testing.T) {
	files := []*record.File{
		file("old", "growth", "growth-keys", "1000", "put p50 ms", []float64{7}, []float64{7}),
		file("new", "growth", "growth-keys", "100000", "put p50 ms", []float64{2, 4}, []float64{8}),
		file("newest", "growth", "growth-keys", "1000", "put p50 ms", []float64{1}, []float64{3}),
	}
	s := section{"Growth", "", []string{"growth-keys"}, []string{"put p50 ms", "nothing of it"}}
	charts, below, from := s.charts(files)
	require.Len(t, charts, 1, "what was not measured has no chart")
	require.Equal(t, "clients", below)
	require.Equal(t, []string{"new", "newest"}, from, "the old result is fully superseded")
	c := charts[0]
	require.True(t, c.numeric())
	c.sortNumeric()
	require.Equal(t, []string{"pebbledash", "etcd"}, c.peers())
	require.InDelta(t, 1.0, c.lines[0].points[0].Median, 0, "the latest of a row counts")
	require.InDelta(t, 3.0, c.lines[1].points[0].Median, 0)

	drawing := c.curves(below)
	require.Equal(t, 4, strings.Count(drawing, "<circle"))
	require.Equal(t, 2, strings.Count(drawing, "<polyline"))
	require.Contains(t, drawing, "100000, etcd: 8.00")
	require.Equal(t, 4, strings.Count(c.dots(), "<circle"))
	checkDrawing(t, drawing)
	checkDrawing(t, c.dots())
}

// checkDrawing checks that a drawing is well formed and that nothing lies outside it.
func checkDrawing(t *testing.T, drawing string) {
	t.Helper()
	d := xml.NewDecoder(strings.NewReader(drawing))
	for {
		if _, err := d.Token(); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			require.NoError(t, err)
		}
	}
	require.NotRegexp(t, `(NaN|Inf|="-\d)`, drawing)
}

func TestPage(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "2026-a.txt"), []byte("a <b> & c"), 0o600))
	files := []*record.File{
		file("a", "full", "put256", "8/64", "CPU µs/op", []float64{10, 20}, []float64{100, 100}),
		file("b", "unheard", "of", "1/1", "a < b", []float64{1}, []float64{2}),
	}
	var page strings.Builder
	require.NoError(t, Page(&page, dir, files))
	text := page.String()
	require.Contains(t, text, "Puts, transactions, gets")
	require.Contains(t, text, "a title", "a sheet without a section")
	require.Contains(t, text, "a &lt; b")
	require.Contains(t, text, "a &lt;b&gt; &amp; c")
	require.NotContains(t, text, "<script")
	require.NotContains(t, text, "http://")
	require.NotContains(t, text, "https://")
	for _, drawing := range regexp.MustCompile(`(?s)<svg.*?</svg>`).FindAllString(text, -1) {
		checkDrawing(t, drawing)
	}
}

func TestLegendNamesEachServerOnce(t *testing.T) {
	f := &record.File{}
	for _, peer := range []string{"old", "new", "etcd"} {
		f.Rows = append(f.Rows, record.Row{Sheet: "put", Row: "1/1", Peer: peer, Values: record.Values{"a": {1}, "b": {2}}})
	}
	var out strings.Builder
	writeSection(&out, section{sheets: []string{"put"}, metrics: []string{"a", "b"}}, []*record.File{f})
	require.Equal(t, []string{"</i>etcd", "</i>old", "</i>new"}, regexp.MustCompile(`</i>\w+`).FindAllString(out.String(), -1))
}
