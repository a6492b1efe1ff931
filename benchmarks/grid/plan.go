//go:build linux

package main

import (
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

// store is a server's program and its flags.
type store struct {
	name   string
	binary string
	args   []string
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

	dir    string
	keep   string
	save   string
	commit string
}

// isJudged reports whether the cells get a verdict.
func (p *plan) isJudged() bool { return len(p.stores) > 1 && p.stores[0].name == referenceStore }

func parsePlan(args []string, help io.Writer) (*plan, error) {
	p := &plan{}
	flags := flag.NewFlagSet("grid", flag.ContinueOnError)
	flags.SetOutput(help)
	flags.Func("bin", "a store, as `'NAME=PATH [FLAG...]'`; repeat it for each store; the one named etcd is the reference", p.addStore)
	only := flags.String("stores", "", "run only the stores with these `names`, separated by commas")
	extra := flags.String("args", "", "further `flags` for all stores except etcd")
	pattern := flags.String("cells", "", "run only the cells that match this `regexp`; cells are named DISK/VALUES/LOAD, and /x3 follows for three members")
	disks := flags.String("disks", "sd,cloud-iops,cloud-bytes,sync10ms,unlimited", "the disks, by name or as limits such as 600iops+60MBps+2ms")
	sizes := flags.String("values", "real,1KB,10KB,100KB", "real, or the sizes of random values")
	loads := flags.String("loads", "saturated,burst,storm", "the loads")
	members := flags.Int("members", 0, "the members in every cell; 0 means one, and a sample of cells with three")
	flags.IntVar(&p.writers, "writers", 0, "the load's requests in flight; 0 means 64 if saturated, 500 in a burst and 200 in a storm")
	flags.DurationVar(&p.measure, "measure", 5*time.Second, "the duration of a load; the size of a burst follows it")
	flags.IntVar(&p.prefillMiB, "prefill-mib", 28, "the data that a store gets before its disk is limited")
	flags.BoolVar(&p.repeat, "repeat", true, "run a cell that misses twice more, and judge the medians")
	flags.StringVar(&p.dir, "dir", "/dev/shm", "the directory for the disks' images; it should be in memory")
	flags.StringVar(&p.keep, "keep", "", "the directory in which to keep the members' logs and metrics")
	flags.StringVar(&p.save, "save", "", "the directory in which to save the results")
	flags.StringVar(&p.commit, "commit", "unknown", "the commit that is measured")
	if err := flags.Parse(args); err != nil {
		return nil, err
	}
	if flags.NArg() > 0 {
		return nil, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if p.measure <= 0 || min(*members, p.writers, p.prefillMiB) < 0 {
		return nil, errors.New("-measure must be positive, and -members, -writers and -prefill-mib must not be negative")
	}
	if err := p.selectStores(*only, strings.Fields(*extra)); err != nil {
		return nil, err
	}
	cells, err := combine(*disks, *sizes, *loads, *members)
	if err != nil {
		return nil, err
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
	p.stores = slices.Insert(p.stores, at, store{name, binary, words[1:]})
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
		if s.name != referenceStore {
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
				c := cell{d, v, l, max(members, 1)}
				cells = append(cells, c)
				if members == 0 && slices.Contains(threeMemberSample, c.String()) {
					sample = append(sample, cell{d, v, l, 3})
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
