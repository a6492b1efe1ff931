//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/about"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/rows"
)

// A plan holds the flags.
type plan struct {
	// etcd is the peer. programs holds the builds of Pebbledash, of which the last is judged.
	etcd     program
	programs []program
	cells    *regexp.Regexp
	stores   []string
	past     int
	batch    time.Duration
	dir      string
	save     string
	commit   string
}

type program struct{ name, path string }

// The stores. The last is the one with a past, after its compaction.
const (
	small     = "small"
	large     = "large"
	past      = "past"
	compacted = "compacted"
)

// largeScale is the size of the large store, in small ones.
const largeScale = 10

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "wide:", err)
		os.Exit(1)
	}
}

func parse(args []string, stderr io.Writer) (*plan, error) {
	p := &plan{cells: regexp.MustCompile(""), stores: []string{small, large, past, compacted}}
	var before []program
	flags := flag.NewFlagSet("wide", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.Func("bin", "a store, as `NAME=PATH`: etcd, with etcdctl and etcdutl beside it, and a Pebbledash", func(text string) error {
		name, path, ok := strings.Cut(text, "=")
		path, err := filepath.Abs(path)
		switch {
		case !ok:
			return errors.New("write NAME=PATH")
		case process.IsEtcd(path):
			p.etcd = program{name, path}
		default:
			p.programs = append(p.programs, program{name, path})
		}
		return err
	})
	flags.Func("before", "the `PATH` of an earlier Pebbledash, which gets columns of its own", func(text string) error {
		path, err := filepath.Abs(text)
		before = []program{{"before", path}}
		return err
	})
	flags.Func("cells", "a `PATTERN` that selects cells, such as 'KV/Range.*queue.*; gRPC; leader'", func(text string) (err error) {
		p.cells, err = regexp.Compile(text)
		return err
	})
	flags.Func("stores", "some of "+strings.Join(p.stores, ","), func(text string) error {
		known := p.stores
		p.stores = strings.Split(text, ",")
		if slices.ContainsFunc(p.stores, func(name string) bool { return !slices.Contains(known, name) }) {
			return fmt.Errorf("the stores are %s", strings.Join(known, ","))
		}
		return nil
	})
	flags.IntVar(&p.past, "past", 20_000, "deleted keys before a queue, in the store with a past")
	flags.DurationVar(&p.batch, "batch", 25*time.Millisecond, "the least duration of one round of a cell")
	flags.StringVar(&p.dir, "dir", "/var/tmp", "folder for the members' data; it must be on a disk")
	flags.StringVar(&p.save, "save", "", "folder in which wide.txt is replaced")
	flags.StringVar(&p.commit, "commit", "unknown", "the commit that the result names")
	if err := flags.Parse(args); err != nil {
		return nil, err
	}
	switch {
	case flags.NArg() > 0:
		return nil, fmt.Errorf("%q is no flag; select rows with -cells", flags.Arg(0))
	case p.etcd.path == "" || len(p.programs) != 1:
		return nil, errors.New("name one etcd and one Pebbledash with -bin, or use make bench-wide")
	}
	p.programs = append(before, p.programs...)
	return p, nil
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) (err error) {
	p, err := parse(args, stderr)
	if err != nil {
		return err
	}
	a := about.New(p.commit, about.Command("benchmarks/run.sh wide", args, map[string]string{
		"bin": "", "commit": "", "save": "-save", "dir": "-dir DIR", "before": "-before PATH",
	}))
	a.Machine()
	for _, each := range append(slices.Clone(p.programs), p.etcd) {
		versions, err := about.Versions(ctx, each.path)
		if err != nil {
			return err
		}
		a.Add(each.name, "%s", versions)
	}
	a.Load("before")
	if p.dir, err = os.MkdirTemp(p.dir, "wide-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(p.dir)) }()
	b := &bench{plan: p, progress: stderr}
	if err := b.run(ctx); err != nil {
		return err
	}
	if len(b.cells) == 0 {
		return fmt.Errorf("no cell matches %q", p.cells)
	}
	a.Finish()
	var text bytes.Buffer
	if err := errors.Join(a.Write(&text), writeTable(&text, b.cells)); err != nil {
		return err
	}
	if _, err := stdout.Write(text.Bytes()); err != nil {
		return err
	}
	if slices.ContainsFunc(b.cells, func(c *cell) bool { return c.judged().err() != nil }) {
		return errors.New("some cells have failed")
	}
	if p.save == "" {
		return nil
	}
	return os.WriteFile(filepath.Join(p.save, "wide.txt"), text.Bytes(), 0o644)
}

// A bench is one run.
type bench struct {
	*plan
	progress io.Writer
	rows     []*rows.Row
	// smalls holds each program's small store. Rows that etcd does not have are compared with it.
	smalls []*cluster
	// lastCall is the number of the last call.
	lastCall int64
	cells    []*cell
}

func (b *bench) run(ctx context.Context) (err error) {
	if b.rows, err = rows.All(); err != nil {
		return err
	}
	b.rows = append(b.rows, restart)
	hasOwn := slices.ContainsFunc(b.rows, func(r *rows.Row) bool { return r.IsOwn && len(b.cellsOf(r, large)) > 0 })
	if hasOwn && !slices.Equal(b.stores, []string{small}) {
		if b.smalls, err = b.startAll(ctx, "reference", b.programs, rows.Store{Scale: 1}); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, stopAll(b.smalls)) }()
	}
	if err := b.runStore(ctx, rows.Store{Scale: 1}, small); err != nil {
		return err
	}
	if err := b.runStore(ctx, rows.Store{Scale: 1, Past: b.past}, past, compacted); err != nil {
		return err
	}
	return b.runStore(ctx, rows.Store{Scale: largeScale}, large)
}

// runStore fills the clusters of all programs, and runs the rows once for each name.
func (b *bench) runStore(ctx context.Context, store rows.Store, names ...string) (err error) {
	if !slices.ContainsFunc(names, func(name string) bool { return slices.Contains(b.stores, name) }) {
		return nil
	}
	clusters, err := b.startAll(ctx, names[0], append(slices.Clone(b.programs), b.etcd), store)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopAll(clusters)) }()
	for _, name := range names {
		if name == compacted {
			if err := compactAll(ctx, clusters); err != nil {
				return err
			}
		}
		if !slices.Contains(b.stores, name) {
			continue
		}
		for _, r := range b.rows {
			// Only the last store of these clusters may lose its past, and the small ones are shared.
			if r.Compacts && (name != names[len(names)-1] || (r.IsOwn && name != large)) {
				continue
			}
			for _, c := range b.cellsOf(r, name) {
				b.measure(ctx, c, clusters)
				if err := ctx.Err(); err != nil {
					return err
				}
				b.cells = append(b.cells, c)
				fmt.Fprintln(b.progress, strings.Join(c.columns(), "  "))
			}
		}
	}
	return nil
}

// cellsOf returns the selected cells of a row on a store.
func (b *bench) cellsOf(r *rows.Row, store string) []*cell {
	cells := []*cell{{row: r, store: store}}
	if r.Method != nil && !r.NeedsLeader {
		cells = append(cells, &cell{row: r, store: store, isAtFollower: true})
	}
	if r.HasJSON() {
		// The JSON API calls the gRPC service of its own member, so a follower would add nothing new.
		cells = append(cells, &cell{row: r, store: store, isJSON: true})
	}
	return slices.DeleteFunc(cells, func(c *cell) bool {
		// A compaction changes only what is read from the store. Other stores cover the interface and the member.
		isRepeated := store == compacted && !r.Compacts && (!readsKeys.MatchString(r.Name) || c.isJSON || c.isAtFollower)
		return isRepeated || (r.IsOwn && store == small) || !b.plan.cells.MatchString(c.name())
	})
}

var readsKeys = regexp.MustCompile(`^(KV|Lock|Election)/|^Maintenance/(Hash|Snapshot)|restart`)
