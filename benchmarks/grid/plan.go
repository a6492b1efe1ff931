//go:build linux

package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// referenceStore is the name of the store against which the others are judged.
const referenceStore = "etcd"

// earlierStore is the name of the store of -before. Its misses are shown, but do not fail the grid.
const earlierStore = "before"

// splitStore is the name of split etcds, which take part in the isolation cells.
const splitStore = "split"

// store is a server's program and its flags.
type store struct {
	name   string
	binary string
	args   []string
	// isEarlier is set for the store of -before.
	isEarlier bool
	// isSplit is set for splitStore. It has one cluster for the load, and one for the quiet resources.
	isSplit bool
}

// plan holds the settings of one invocation.
type plan struct {
	// stores begins with referenceStore, if that takes part.
	stores []store
	cells  []cell

	measure    time.Duration
	prefillMiB int
	// writers overrides defaultWriters, unless it is 0.
	writers int
	// repeat asks for two more runs of a cell that misses.
	repeat bool
	// isLong selects the long cells. The stores of such a cell run at the same time.
	isLong bool
	// isIsolation selects the isolation cells.
	isIsolation bool
	// parallel is the number of cells that run at the same time.
	parallel int

	dir    string
	keep   string
	save   string
	name   string
	commit string
}

// isJudged reports whether the cells get a verdict.
func (p *plan) isJudged() bool { return len(p.stores) > 1 && p.stores[0].name == referenceStore }

// hasVerdict reports whether the i-th store gets a verdict.
func (p *plan) hasVerdict(i int) bool { return p.isJudged() && i > 0 && !p.stores[i].isSplit }

// writersIn returns the number of requests that a cell's load keeps in flight.
func (p *plan) writersIn(c cell) int { return cmp.Or(p.writers, c.writers, defaultWriters[c.load]) }

func parsePlan(args []string, help io.Writer) (*plan, error) {
	p := &plan{}
	flags := flag.NewFlagSet("grid", flag.ContinueOnError)
	flags.SetOutput(help)
	flags.Func("bin", "a store, as `'NAME=PATH [FLAG...]'`; repeat it for each store; the one named etcd is the reference", p.addStore)
	before := flags.String("before", "", "the `path` of an earlier Pebbledash to measure too; its misses do not fail the grid")
	flags.BoolVar(&p.isLong, "long", false, "run the six long cells: five minutes each, with compactions, and all stores at the same time")
	flags.BoolVar(&p.isIsolation, "isolation", false, "run the ten isolation cells: storms beside quiet writes and their watches, also on split etcds")
	flags.IntVar(&p.parallel, "parallel", 1, "the cells that run at the same time; they share the processors")
	only := flags.String("stores", "", "run only the stores with these `names`, separated by commas")
	extra := flags.String("args", "", "further `flags` for all stores except etcd, split and that of -before")
	pattern := flags.String("cells", "", "run only the cells that match this `regexp`; cells are named DISK/VALUES/LOAD, and /x3 follows for three members; isolation cells have names such as events")
	disks := flags.String("disks", "sd,cloud-iops,cloud-bytes,sync10ms,unlimited", "the disks, by name or as limits such as 600iops+60MBps+2ms")
	sizes := flags.String("values", "real,1KB,10KB,100KB", "real, or the sizes of random values")
	loads := flags.String("loads", "saturated,burst,storm", "the loads")
	members := flags.Int("members", 0, "the members in every cell; 0 means one, and a sample of cells with three")
	flags.IntVar(&p.writers, "writers", 0, "the load's requests in flight; 0 means 64 if saturated, 500 in a burst and 200 in a storm, or the cell's own number")
	flags.DurationVar(&p.measure, "measure", 5*time.Second, "the duration of a load, by default 5m with -long and the cell's own with -isolation; the size of a burst follows it")
	flags.IntVar(&p.prefillMiB, "prefill-mib", 28, "the data that a store gets before its disk is limited")
	flags.BoolVar(&p.repeat, "repeat", true, "run a cell that misses twice more, and judge the medians")
	flags.StringVar(&p.dir, "dir", "/dev/shm", "the directory for the disks' images; it should be in memory")
	flags.StringVar(&p.keep, "keep", "", "the directory in which to keep the members' logs and metrics, and the timelines of isolation cells")
	flags.StringVar(&p.save, "save", "", "the directory in which to save the results")
	flags.StringVar(&p.name, "name", "", "the name of the saved results (default grid, long-grid or isolation-grid)")
	flags.StringVar(&p.commit, "commit", "unknown", "the commit that is measured")
	if err := flags.Parse(args); err != nil {
		return nil, err
	}
	if flags.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if p.name != "" && (p.save == "" || p.name != filepath.Base(p.name)) {
		return nil, fmt.Errorf("-name=%s requires -save, and must be the name of a file, not a path", p.name)
	}
	if err := errors.Join(p.addSplitStore(), p.addEarlierStore(*before)); err != nil {
		return nil, err
	}
	cells, err := p.fixedCells(flags)
	if err != nil {
		return nil, err
	}
	if p.measure <= 0 || p.parallel <= 0 || min(*members, p.writers, p.prefillMiB) < 0 {
		return nil, errors.New("-measure and -parallel must be positive, and -members, -writers and -prefill-mib must not be negative")
	}
	if err := p.selectStores(*only, strings.Fields(*extra)); err != nil {
		return nil, err
	}
	if cells == nil {
		if cells, err = combine(*disks, *sizes, *loads, *members); err != nil {
			return nil, err
		}
	}
	selected, err := regexp.Compile(*pattern)
	if err != nil {
		return nil, err
	}
	p.cells = slices.DeleteFunc(cells, func(c cell) bool { return !selected.MatchString(c.String()) })
	if len(p.cells) == 0 {
		return nil, fmt.Errorf("no cell matches %q", *pattern)
	}
	return p, nil
}

// fixedCells returns the cells of -long or -isolation, or nil without these flags. It sets the default duration of -long,
// and refuses the flags that do not apply.
func (p *plan) fixedCells(flags *flag.FlagSet) (cells []cell, err error) {
	if !p.isLong && !p.isIsolation {
		return nil, nil
	}
	var measure time.Duration
	flags.Visit(func(f *flag.Flag) {
		switch f.Name {
		case "measure":
			measure = p.measure
		case "disks", "values", "loads", "members", "repeat":
			err = fmt.Errorf("-%s does not apply to -long and -isolation; select cells with -cells", f.Name)
		}
	})
	switch {
	case p.isLong && p.isIsolation:
		return nil, errors.New("give either -long or -isolation")
	case p.isLong:
		if measure == 0 && p.measure != 0 {
			p.measure = longMeasure
		}
		return longCells(), err
	case measure != 0 && measure <= stormOnset:
		return nil, fmt.Errorf("-measure must exceed %v, because the figures of -isolation count from then on", stormOnset)
	}
	return isolationCells(measure), err
}

// addSplitStore adds split etcds after the reference, whose program and flags they have, if the cells need them.
func (p *plan) addSplitStore() error {
	if !p.isIsolation {
		return nil
	}
	if p.hasStore(splitStore) {
		return fmt.Errorf("with -isolation the name %s is taken: that store runs the program of %s", splitStore, referenceStore)
	}
	if p.hasStore(referenceStore) {
		p.stores = slices.Insert(p.stores, 1, store{name: splitStore, binary: p.stores[0].binary, args: p.stores[0].args, isSplit: true})
	}
	return nil
}

func (p *plan) addEarlierStore(path string) error {
	if path == "" {
		return nil
	}
	if err := p.addStore(earlierStore + "=" + path); err != nil {
		return err
	}
	p.stores[len(p.stores)-1].isEarlier = true
	return nil
}

func (p *plan) addStore(text string) error {
	name, command, _ := strings.Cut(text, "=")
	words := strings.Fields(command)
	if name == "" || len(words) == 0 {
		return errors.New("expected NAME=PATH [FLAG...]")
	}
	if p.hasStore(name) {
		return fmt.Errorf("there is already a store named %s", name)
	}
	binary, err := filepath.Abs(words[0])
	if err != nil {
		return err
	}
	at := len(p.stores)
	if name == referenceStore {
		at = 0
	}
	p.stores = slices.Insert(p.stores, at, store{name: name, binary: binary, args: words[1:]})
	return nil
}

func (p *plan) hasStore(name string) bool {
	return slices.ContainsFunc(p.stores, func(s store) bool { return s.name == name })
}

// selectStores applies the flags -stores and -args.
func (p *plan) selectStores(list string, args []string) error {
	if list != "" {
		names := strings.Split(list, ",")
		for _, name := range names {
			if !p.hasStore(name) {
				return fmt.Errorf("no -bin names the store %q", name)
			}
		}
		p.stores = slices.DeleteFunc(p.stores, func(s store) bool { return !slices.Contains(names, s.name) })
	}
	if len(p.stores) == 0 {
		return errors.New("name the stores with -bin, or use benchmarks/run.sh grid")
	}
	for i, s := range p.stores {
		if s.name != referenceStore && !s.isEarlier && !s.isSplit {
			p.stores[i].args = slices.Concat(s.args, args)
		}
	}
	return nil
}

// combine returns all cells for the lists of names. The sample with three members comes last.
func combine(diskList, valuesList, loadList string, members int) ([]cell, error) {
	disks, diskErr := parseList(diskList, parseDisk)
	sizes, valuesErr := parseList(valuesList, parseValues)
	loads, loadErr := parseList(loadList, parseLoad)
	if err := errors.Join(diskErr, valuesErr, loadErr); err != nil {
		return nil, err
	}
	var cells, sample []cell
	for _, d := range disks {
		for _, v := range sizes {
			for _, l := range loads {
				c := cell{disk: d, values: v, load: l, members: max(members, 1)}
				cells = append(cells, c)
				if members == 0 && slices.Contains(threeMemberSample, c.String()) {
					sample = append(sample, cell{disk: d, values: v, load: l, members: 3})
				}
			}
		}
	}
	return append(cells, sample...), nil
}

func parseList[T any](list string, parse func(string) (T, error)) ([]T, error) {
	var items []T
	for name := range strings.SplitSeq(list, ",") {
		item, err := parse(name)
		if err != nil {
			return nil, err
		}
		items = append(items, item)
	}
	return items, nil
}
