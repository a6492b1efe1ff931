//go:build linux

package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/pebbledash/pebbledash/benchmarks/record"
	"github.com/pebbledash/pebbledash/benchmarks/report"
)

// pageCommand reads saved results, and measures nothing.
const pageCommand = "page"

// drawPage writes index.html and overview.svg beside the results.
func drawPage(args []string, progress io.Writer) error {
	var dir string
	flags := flag.NewFlagSet("benchmarks "+pageCommand, flag.ContinueOnError)
	flags.StringVar(&dir, "results", "results", "where results are kept")
	if err := flags.Parse(args); err != nil {
		return err
	}
	files, err := record.ReadDir(dir)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "overview.svg"), report.Overview(files).File(report.OverviewLabel), 0o644); err != nil {
		return err
	}
	file, err := os.Create(filepath.Join(dir, "index.html"))
	if err != nil {
		return err
	}
	fmt.Fprintf(progress, "%s\n", file.Name())
	return errors.Join(report.Page(file, dir, files), file.Close())
}
