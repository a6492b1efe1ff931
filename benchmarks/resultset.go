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
	perKey     = &metric{"CPU µs/key"}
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
func (b *resultSet) add(s sheet, name string, peerIndex int, one sample) {
	p := b.table(s)
	j := slices.IndexFunc(p.rows, func(r *row) bool { return r.name == name })
	if j < 0 {
		j = len(p.rows)
		p.rows = append(p.rows, &row{name: name, samples: make([][]sample, len(b.peers))})
	}
	p.rows[j].samples[peerIndex] = append(p.rows[j].samples[peerIndex], one)
}

// table returns the table of results that s describes, and creates the table if necessary.
func (b *resultSet) table(s sheet) *resultTable {
	i := slices.IndexFunc(b.tables, func(p *resultTable) bool { return p.name == s.name })
	if i < 0 {
		i = len(b.tables)
		b.tables = append(b.tables, &resultTable{sheet: s})
	}
	return b.tables[i]
}

// write prints the tables that have rows.
func (b *resultSet) write(w io.Writer) error {
	for _, p := range b.tables {
		if len(p.rows) == 0 {
			continue
		}
		fmt.Fprintf(w, "\n%s\n", p.title)
		table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
		fmt.Fprintf(table, "  %s\tserver", p.first)
		for _, m := range p.columns {
			fmt.Fprintf(table, "\t%s", m.title)
		}
		fmt.Fprintln(table)
		for _, r := range p.rows {
			b.writeRow(table, p.columns, r)
		}
		if err := table.Flush(); err != nil {
			return err
		}
	}
	return nil
}

// writeRow prints a line of results for each server. It then prints the ratios between each server and the last server.
func (b *resultSet) writeRow(w io.Writer, columns []*metric, r *row) {
	first, last := r.name, len(b.peers)-1
	for i, samples := range r.samples {
		if len(samples) == 0 {
			continue
		}
		fmt.Fprintf(w, "  %s\t%s", first, b.peers[i].name)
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
		fmt.Fprintf(w, "  \t%s : %s", b.peers[i].name, b.peers[last].name)
		for _, m := range columns {
			fmt.Fprintf(w, "\t%s", stats.Summarize(stats.Ratios(values(samples, m), values(r.samples[last], m))))
		}
		fmt.Fprintln(w)
	}
}

func (b *resultSet) records() []record.Row {
	var rows []record.Row
	for _, p := range b.tables {
		for _, r := range p.rows {
			for who, samples := range r.samples {
				if len(samples) == 0 {
					continue
				}
				one := record.Row{
					Sheet: p.name, Title: p.title, First: p.first, Row: r.name,
					Peer: b.peers[who].name, Values: map[string][]float64{},
				}
				for _, m := range p.columns {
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
