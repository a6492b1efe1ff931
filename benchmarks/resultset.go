//go:build linux

package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"text/tabwriter"

	"github.com/pebbledash/pebbledash/benchmarks/record"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

// metric identifies a column of a results table.
type metric struct{ title string }

// The columns that several tables share.
var (
	serverCPU  = &metric{"CPU µs/op"}
	cpuSeconds = &metric{"CPU s"}
	cores      = &metric{"server cores"}
	rate       = &metric{"ops/s"}
	p50        = &metric{"p50 ms"}
	p99        = &metric{"p99 ms"}
	worst      = &metric{"worst ms"}
	memory     = &metric{"RSS MiB"}
	beforeMiB  = &metric{"RSS before MiB"}
	aboveMiB   = &metric{"above idle MiB"}
	disk       = &metric{"disk MiB"}
	perByte    = &metric{"written B/B"}
)

// sample holds a table row's measurements from a single run against one server.
type sample map[*metric]float64

// sheet describes a table: its subject and its columns.
type sheet struct {
	// name is the table's short ID in result files.
	name, title string
	// first is the title of the first column.
	first   string
	columns []*metric
}

// resultSet holds all measurements by table, row and server. Each repetition of a measurement adds one sample.
type resultSet struct {
	peers  []peer
	tables []*resultTable
}

type resultTable struct {
	sheet
	rows []*row
}

type row struct {
	name    string
	samples [][]sample // indexed by server, then by repetition
}

// add records a sample. Tables and rows keep the order in which they are first added.
func (rs *resultSet) add(s sheet, name string, peerIndex int, one sample) {
	t := rs.table(s)
	j := slices.IndexFunc(t.rows, func(r *row) bool { return r.name == name })
	if j < 0 {
		j = len(t.rows)
		t.rows = append(t.rows, &row{name: name, samples: make([][]sample, len(rs.peers))})
	}
	t.rows[j].samples[peerIndex] = append(t.rows[j].samples[peerIndex], one)
}

// table returns the table of results that s describes, and creates the table if necessary.
func (rs *resultSet) table(s sheet) *resultTable {
	i := slices.IndexFunc(rs.tables, func(t *resultTable) bool { return t.name == s.name })
	if i < 0 {
		i = len(rs.tables)
		rs.tables = append(rs.tables, &resultTable{sheet: s})
	}
	return rs.tables[i]
}

// write prints the tables that have rows.
func (rs *resultSet) write(w io.Writer) error {
	for _, t := range rs.tables {
		if len(t.rows) == 0 {
			continue
		}
		fmt.Fprintf(w, "\n%s\n", t.title)
		table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
		fmt.Fprintf(table, "  %s\tserver", t.first)
		for _, m := range t.columns {
			fmt.Fprintf(table, "\t%s", m.title)
		}
		fmt.Fprintln(table)
		for _, r := range t.rows {
			rs.writeRow(table, t.columns, r)
		}
		if err := table.Flush(); err != nil {
			return err
		}
	}
	return nil
}

// writeRow prints a line of results for each server. It then prints the ratios between each server and the last server.
func (rs *resultSet) writeRow(w io.Writer, columns []*metric, r *row) {
	first := r.name
	last := len(rs.peers) - 1
	for i, samples := range r.samples {
		if len(samples) == 0 {
			continue
		}
		fmt.Fprintf(w, "  %s\t%s", first, rs.peers[i].name)
		for _, m := range columns {
			fmt.Fprintf(w, "\t%s", stats.Summarize(values(samples, m)))
		}
		fmt.Fprintln(w)
		first = ""
	}
	for i, samples := range r.samples[:last] {
		if len(samples) == 0 || len(r.samples[last]) == 0 {
			continue
		}
		fmt.Fprintf(w, "  \t%s : %s", rs.peers[i].name, rs.peers[last].name)
		for _, m := range columns {
			fmt.Fprintf(w, "\t%s", stats.Summarize(stats.Ratios(values(samples, m), values(r.samples[last], m))))
		}
		fmt.Fprintln(w)
	}
}

func (rs *resultSet) records() []record.Row {
	var rows []record.Row
	for _, t := range rs.tables {
		for _, r := range t.rows {
			for peerIndex, samples := range r.samples {
				if len(samples) == 0 {
					continue
				}
				one := record.Row{
					Sheet: t.name, Title: t.title, First: t.first, Row: r.name,
					Peer: rs.peers[peerIndex].name, Values: map[string][]float64{},
				}
				for _, m := range t.columns {
					one.Values[m.title] = values(samples, m)
				}
				rows = append(rows, one)
			}
		}
	}
	return rows
}

func values(samples []sample, m *metric) []float64 {
	xs := make([]float64, 0, len(samples))
	for _, s := range samples {
		x, ok := s[m]
		if !ok {
			x = math.NaN()
		}
		xs = append(xs, x)
	}
	return xs
}

// count formats n. It abbreviates a round number with the suffix k or M.
func count(n int) string {
	switch {
	case n >= 1_000_000 && n%100_000 == 0:
		return fmt.Sprintf("%gM", float64(n)/1_000_000)
	case n >= 1000 && n%100 == 0:
		return fmt.Sprintf("%gk", float64(n)/1000)
	}
	return fmt.Sprint(n)
}
