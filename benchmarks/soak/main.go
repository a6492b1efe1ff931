package main

import (
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"

	"github.com/pebbledash/pebbledash/benchmarks/svg"
)

func main() {
	if err := plot(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "soak:", err)
		os.Exit(1)
	}
}

func plot(samples io.Reader, out io.Writer) error {
	records, err := csv.NewReader(samples).ReadAll()
	if err != nil {
		return err
	}
	if len(records) < 2 || len(records[0]) < 3 {
		return errors.New("want a header, and lines with a member, a minute and values")
	}
	curves := []svg.Curve{{Color: "#0072b2"}, {Color: "#e69f00"}, {Color: "#009e73"}, {Color: "#999999"}}
	for _, record := range records[1:] {
		member := slices.Index([]string{"m1", "m2", "m3", "mirror"}, record[0])
		if member < 0 {
			return fmt.Errorf("unknown member %q; want m1, m2, m3 or mirror", record[0])
		}
		row := make([]float64, len(record)-1)
		for i := range row {
			if row[i], err = strconv.ParseFloat(record[i+1], 64); err != nil {
				return err
			}
		}
		c := &curves[member]
		c.Minutes = append(c.Minutes, row[0])
		c.Rows = append(c.Rows, row[1:])
	}
	_, err = out.Write(svg.Timelines("Three members and their mirror (grey) during a soak", records[0][2:], curves...))
	return err
}
