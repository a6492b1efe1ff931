package display

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"unicode/utf8"
)

// TableWriter writes tables, and keeps a bounded number of rows in memory.
type TableWriter struct {
	tabs *tabwriter.Writer
	out  io.Writer
	rows int
	Err  error
	// wasWide is set if the previous row had a cell wider than maxAlignedBytes.
	wasWide bool
}

// tableRows is the number of rows that a TableWriter buffers and aligns together.
const tableRows = 1000

// maxAlignedBytes limits the width of an aligned cell, so that one huge key does not widen all other rows.
const maxAlignedBytes = 1024

// NewTableWriter returns an empty table that writes to out.
func NewTableWriter(out io.Writer) *TableWriter {
	return &TableWriter{tabs: tabwriter.NewWriter(out, 0, 8, 2, ' ', 0), out: out}
}

// Row adds a row.
func (t *TableWriter) Row(cells ...any) {
	isWide := false
	for i, c := range cells {
		text, _ := c.(string)
		isWide = isWide || (len(text) > maxAlignedBytes && i < len(cells)-1) // The last cell is never padded.
	}
	if t.rows++; (t.rows%tableRows == 0 || isWide || t.wasWide) && t.Err == nil {
		t.Err = t.tabs.Flush()
	}
	t.wasWide = isWide
	for i, c := range cells {
		sep := "\t"
		if i == len(cells)-1 {
			sep = "\n"
		}
		if t.Err == nil {
			_, t.Err = fmt.Fprint(t.tabs, c, sep)
		}
	}
}

// Section writes an empty line to end the current table. The rows that follow get their own column widths.
func (t *TableWriter) Section() {
	if t.Err == nil {
		t.Err = t.tabs.Flush()
	}
	if t.Err == nil {
		_, t.Err = fmt.Fprintln(t.out)
	}
}

// Flush writes the buffered rows, and returns the first error.
func (t *TableWriter) Flush() error {
	if t.Err != nil {
		return t.Err
	}
	if t.rows == 0 {
		return nil // Skip Flush, which could report an earlier write error a second time.
	}
	return t.tabs.Flush()
}

// WriteTable draws a table with a centred header and right-aligned cells.
func WriteTable(w io.Writer, header []string, rows [][]string) error {
	widths := make([]int, len(header))
	for _, row := range append([][]string{header}, rows...) {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	var b strings.Builder
	rule := func(left, middle, right string) {
		b.WriteString(left)
		for i, width := range widths {
			if i > 0 {
				b.WriteString(middle)
			}
			b.WriteString(strings.Repeat("─", width+2))
		}
		b.WriteString(right + "\n")
	}
	line := func(row []string, before func(padding int) int) {
		for i, cell := range row {
			padding := widths[i] - utf8.RuneCountInString(cell)
			left := before(padding)
			b.WriteString("│ " + strings.Repeat(" ", left) + cell + strings.Repeat(" ", padding-left) + " ")
		}
		b.WriteString("│\n")
	}
	rule("┌", "┬", "┐")
	line(header, func(padding int) int { return padding / 2 })
	rule("├", "┼", "┤")
	for _, row := range rows {
		line(row, func(padding int) int { return padding })
	}
	rule("└", "┴", "┘")
	_, err := io.WriteString(w, b.String())
	return err
}
