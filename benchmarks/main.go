//go:build linux

package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/pebbledash/pebbledash/benchmarks/about"
	"github.com/pebbledash/pebbledash/benchmarks/record"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	if len(os.Args) > 1 && os.Args[1] == pageCommand {
		err = drawPage(os.Args[2:], os.Stderr)
	} else {
		err = run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "benchmarks:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, out, progress io.Writer) error {
	p, mode, err := parse(args)
	if errors.Is(err, flag.ErrHelp) {
		return nil
	}
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(p.dir, "benchmarks-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	a, err := describe(ctx, p, dir, args)
	if err != nil {
		return err
	}
	results := &resultSet{peers: p.peers}
	for number := range p.turns {
		fmt.Fprintf(progress, "turn %d of %d\n", number+1, p.turns)
		turns := make([]*turn, len(p.peers))
		for i := range turns {
			turns[i] = &turn{plan: p, resultSet: results, repetition: number, peerIndex: i, progress: progress}
			turns[i].dir = filepath.Join(dir, fmt.Sprintf("%d-%d", number, i))
		}
		if err := modes[mode].run(ctx, turns); err != nil {
			return errors.Join(err, results.write(out)) // The results so far may have taken an hour.
		}
	}
	a.Finish()
	if err := errors.Join(a.Write(out), results.write(out)); err != nil || p.save == "" {
		return err
	}
	return save(p, mode, a, results, progress)
}

// resultName names the results of a run by what it measures, such as "failover-5" for five members instead of the usual three.
func resultName(p *plan, mode string) string {
	name := mode
	if p.isDefragOnly {
		name += "-defragmentations"
	}
	if p.members != modes[mode].members {
		name += fmt.Sprintf("-%d", p.members)
	}
	return name
}

// save writes the results twice: as the printed text, and in machine-readable form. It replaces earlier results of that name.
func save(p *plan, mode string, a *about.About, results *resultSet, progress io.Writer) error {
	if err := os.MkdirAll(p.save, 0o755); err != nil {
		return err
	}
	name := resultName(p, mode)
	text, err := os.Create(filepath.Join(p.save, name+".txt"))
	if err != nil {
		return err
	}
	lines, err := os.Create(filepath.Join(p.save, name+record.Suffix))
	if err != nil {
		return errors.Join(err, text.Close())
	}
	fmt.Fprintf(progress, "kept in %s\n", text.Name())
	resultFile := record.File{Mode: mode, Last: p.peers[len(p.peers)-1].name, About: a.Rows, Rows: results.records()}
	return errors.Join(a.Write(text), results.write(text), text.Close(), resultFile.Write(lines), lines.Close())
}
