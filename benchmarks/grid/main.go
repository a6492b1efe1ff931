//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/benchmarks/about"
)

func main() {
	var err error
	switch args := os.Args[1:]; {
	case len(args) == 5 && args[0] == quietCommand:
		err = runQuietClients(load(args[1]), args[2] == "true", endpoints{args[3], strings.Split(args[4], ",")}, os.Stdin, os.Stdout)
	case len(args) == 3 && args[0] == slowSyncCommand:
		err = serveSlowSyncs(args[1], args[2])
	default:
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
		// If the reader of the output exits, SIGPIPE would skip the cleanup. Let the write fail instead.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
		err = runGrid(ctx, args, os.Stdout)
		stop()
	}
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "grid:", err)
		os.Exit(1)
	}
}

func runGrid(ctx context.Context, args []string, stdout io.Writer) error {
	p, err := parsePlan(args, os.Stderr)
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return errors.New("only root can mount and limit the disks")
	}
	if p.keep != "" {
		if err := os.MkdirAll(p.keep, 0o755); err != nil {
			return err
		}
	}
	a, err := describe(ctx, p, args)
	if err != nil {
		return err
	}
	if err := a.Write(stdout); err != nil {
		return err
	}
	var results bytes.Buffer
	out := io.MultiWriter(&results, stdout)
	comparisons, err := measureCells(ctx, p, newTable(out, p))
	misses := writeSummaries(out, p, comparisons)
	if err != nil {
		return err
	}
	a.Finish()
	fmt.Fprintf(stdout, "\nThe grid took %v.\n", time.Since(a.Began).Round(time.Second))
	if err := save(p, a, results.Bytes(), stdout); err != nil {
		return err
	}
	if misses > 0 {
		return fmt.Errorf("cells that miss a limit: %d", misses)
	}
	return nil
}

// writeSummaries prints the summary of each store that gets a verdict. It returns the misses that fail the grid.
func writeSummaries(out io.Writer, p *plan, comparisons [][]comparison) (misses int) {
	var split, earlier []comparison
	for i, s := range p.stores {
		if s.isSplit {
			split = comparisons[i]
		} else if s.isEarlier {
			earlier = comparisons[i]
		}
	}
	for i, s := range p.stores {
		switch {
		case !p.hasVerdict(i) || len(comparisons[i]) == 0:
		case p.isIsolation && s.isEarlier:
			writeIsolationSummary(out, s.name, comparisons[i], split, nil)
		case p.isIsolation:
			misses += writeIsolationSummary(out, s.name, comparisons[i], split, earlier)
		case s.isEarlier:
			writeSummary(out, s.name, comparisons[i])
		default:
			misses += writeSummary(out, s.name, comparisons[i])
		}
	}
	return misses
}

// measureCells returns each store's comparisons with the first store. After an error it returns the finished cells.
func measureCells(ctx context.Context, p *plan, t *table) ([][]comparison, error) {
	results := make([][]figures, len(p.cells))
	group, running := errgroup.WithContext(ctx)
	group.SetLimit(p.parallel)
	var machineMu sync.RWMutex // A cell that measures the processors holds it alone.
	for i, c := range p.cells {
		lock := machineMu.RLocker()
		if c.measuresProcessors() {
			lock = &machineMu
		}
		lock.Lock()
		group.Go(func() error {
			defer lock.Unlock()
			source, err := loadSource(c)
			if err := errors.Join(err, running.Err()); err != nil {
				return err
			}
			measure := func(s store) (figures, error) {
				return (&run{plan: p, cell: c, store: s, source: source}).execute(running)
			}
			if c.isLong || c.isIsolation() {
				results[i], err = measureOnce(p, c, t, measure)
			} else {
				results[i], err = measureCell(p, c, t, measure)
			}
			return err
		})
	}
	err := group.Wait()
	comparisons := make([][]comparison, len(p.stores))
	for at, stores := range results {
		for i, f := range stores {
			comparisons[i] = append(comparisons[i], comparison{p.cells[at], f, stores[0]})
		}
	}
	return comparisons, cmp.Or(context.Cause(ctx), err)
}

// measureOnce measures each store once. The stores run at the same time if their own disks are their limit.
func measureOnce(p *plan, c cell, t *table, measure func(store) (figures, error)) ([]figures, error) {
	results := make([]figures, len(p.stores))
	var group errgroup.Group
	if c.needsAllProcessors() {
		group.SetLimit(1)
	}
	for i, s := range p.stores {
		group.Go(func() (err error) {
			if results[i], err = measure(s); err != nil {
				return fmt.Errorf("%s in %s: %w", s.name, c, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	for i, s := range p.stores {
		if err := t.row(comparison{c, results[i], results[0]}, s.name, "", i > 0, p.hasVerdict(i) && !c.measuresProcessors()); err != nil {
			return nil, err
		}
	}
	return results, nil
}

// measureCell measures the stores in turn, and returns the figures that count for each. If a store misses a limit, all
// stores run twice more.
func measureCell(p *plan, c cell, t *table, measure func(store) (figures, error)) ([]figures, error) {
	runs := make([][]figures, len(p.stores))
	rounds := 1
	for round := 0; round < rounds; round++ {
		for i, s := range p.stores {
			f, err := measure(s)
			if err != nil {
				return nil, fmt.Errorf("%s in %s: %w", s.name, c, err)
			}
			runs[i] = append(runs[i], f)
			result := comparison{c, f, runs[0][round]}
			isJudged := p.hasVerdict(i)
			if err := t.row(result, s.name, fmt.Sprint(round+1), i > 0, isJudged); err != nil {
				return nil, err
			}
			if isJudged && !s.isEarlier && p.repeat && len(result.misses()) > 0 {
				rounds = runsAfterMiss
			}
		}
	}
	medians := make([]figures, len(p.stores))
	for i, s := range p.stores {
		medians[i] = median(runs[i])
		if rounds == 1 {
			continue
		}
		if err := t.row(comparison{c, medians[i], medians[0]}, s.name, "median", i > 0, i > 0); err != nil {
			return nil, err
		}
	}
	return medians, nil
}

// describe describes the programs, the machine and the disks. It probes each disk that has slow syncs.
func describe(ctx context.Context, p *plan, args []string) (*about.About, error) {
	hidden := map[string]string{"bin": "", "before": "-before PATH", "commit": "", "save": "", "keep": "", "dir": "-dir DIR"}
	a := about.New(p.commit, about.Command("benchmarks/run.sh grid", args, hidden))
	for _, s := range p.stores {
		versions, err := about.Versions(ctx, s.binary)
		if err != nil {
			return nil, err
		}
		a.Add(s.name, "%s", strings.Join(append([]string{versions}, s.args...), " "))
	}
	a.Machine()
	described := map[disk]bool{}
	for _, c := range p.cells {
		if described[c.disk] {
			continue
		}
		described[c.disk] = true
		var limits []string
		if c.disk.iops > 0 {
			limits = append(limits, fmt.Sprintf("%d IOPS", c.disk.iops))
		}
		if c.disk.bytesPerSecond > 0 {
			limits = append(limits, fmt.Sprintf("%d MB/s", c.disk.bytesPerSecond/1e6))
		}
		if c.disk.syncDelay > 0 {
			text, err := probeSyncs(p.dir, c.disk.syncDelay)
			if err != nil {
				return nil, err
			}
			limits = append(limits, text)
		}
		if len(limits) > 0 {
			a.Add("disk "+c.disk.name, "%s", strings.Join(limits, ", "))
		}
	}
	if p.isIsolation {
		for _, c := range p.cells {
			a.Add("cell "+c.String(), "%s", describeIsolation(c, p.writersIn(c)))
		}
		a.Add("measured", "from %v into the storm, after a prefill of %d MiB; the stores at once, unless that would fill the processors", stormOnset, p.prefillMiB)
	} else {
		a.Add("measured", "%v of load after a prefill of %d MiB", p.measure, p.prefillMiB)
	}
	if p.isLong {
		a.Add("long cells", "all stores at once; a compaction every %v; the end is the last %v", p.measure/compactionIntervals, p.measure/endFraction)
	}
	a.Load("before")
	return a, nil
}

// save writes the description and the results to a file, if the plan asks for that. It replaces the earlier results.
func save(p *plan, a *about.About, results []byte, out io.Writer) error {
	if p.save == "" {
		return nil
	}
	var text bytes.Buffer
	if err := a.Write(&text); err != nil {
		return err
	}
	text.Write(results)
	if err := os.MkdirAll(p.save, 0o755); err != nil {
		return err
	}
	name := "grid"
	if p.isLong {
		name = "long-grid"
	} else if p.isIsolation {
		name = "isolation-grid"
	}
	path := filepath.Join(p.save, cmp.Or(p.name, name)+".txt")
	fmt.Fprintln(out, "kept in", path)
	return os.WriteFile(path, text.Bytes(), 0o644)
}
