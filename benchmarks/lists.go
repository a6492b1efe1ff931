//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/benchmarks/fill"
	"github.com/pebbledash/pebbledash/benchmarks/listing"
	"github.com/pebbledash/pebbledash/benchmarks/openloop"
	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/workload"
)

const (
	listPrefix = "/registry/pods/"
	// listWrites is the number of puts per second during a list.
	listWrites = 200
	// listsAtOnce is the number of concurrent lists.
	listsAtOnce = 4
	// listRepeats is the maximum number of repetitions of a list.
	listRepeats = 5
)

// The columns of the list table.
var (
	listMs    = &metric{"list ms"}
	firstMs   = &metric{"first answer ms"}
	listPut99 = &metric{"put p99 ms"}

	listSheet = sheet{
		"lists", "lists of all objects of a resource, of so many bytes each, on a server that was just started",
		"objects, how",
		[]*metric{listMs, firstMs, perKey, aboveMiB, listPut99},
	}
)

// listSet is a set of keys to list.
type listSet struct{ keys, bytes int }

func (s listSet) name() string { return fmt.Sprintf("%s × %d KiB", count(s.keys), s.bytes>>10) }

func listSets(maxKeys int) []listSet {
	sets := []listSet{{1000, 1 << 10}, {10_000, 1 << 10}, {100_000, 1 << 10}, {1000, 15 << 10}, {10_000, 15 << 10}}
	return slices.DeleteFunc(sets, func(s listSet) bool { return s.keys > maxKeys })
}

// runLists measures each listSet on a separate server.
func runLists(ctx context.Context, t *turn) error {
	for _, set := range listSets(t.keys) {
		if err := runListSet(ctx, t, set); err != nil {
			return fmt.Errorf("%s: %w", set.name(), err)
		}
	}
	return nil
}

func runListSet(ctx context.Context, t *turn, set listSet) (err error) {
	server, stop, err := t.start(ctx, t.maxQuota())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	l := lister{t: t, set: set, server: server}
	err = fill.Run(ctx, fill.Config{Address: server[0].Address, To: set.keys, Key: l.key, ValueBytes: set.bytes, Progress: t.progress})
	if err != nil {
		return err
	}
	for _, method := range listing.Methods {
		// Restart the member that serves the lists, so that memory left over from the previous method is not counted.
		if err := errors.Join(server[0].Stop(), server[0].Start(ctx)); err != nil {
			return err
		}
		if l.idle, err = idleMemory(server, settleTimeout); err != nil {
			return err
		}
		for _, c := range []struct {
			suffix       string
			atOnce, rate int
		}{{"", 1, 0}, {", beside puts", 1, listWrites}, {fmt.Sprintf(", %d at once", listsAtOnce), listsAtOnce, 0}} {
			one, err := l.run(ctx, method, c.atOnce, c.rate)
			if err != nil {
				return fmt.Errorf("%s%s: %w", method, c.suffix, err)
			}
			t.add(listSheet, fmt.Sprintf("%s, %s%s", set.name(), method, c.suffix), one)
		}
	}
	return nil
}

// lister measures the performance of list requests for one set of keys.
type lister struct {
	t      *turn
	set    listSet
	server process.Cluster
	// idle is the server's resident memory while no list is running.
	idle int64
}

func (l *lister) key(i int) []byte {
	return fmt.Appendf(nil, "%snamespace-%02d/pod-%08d", listPrefix, i%50, i)
}

// run measures rounds of concurrent lists, while another client writes at the given rate. atOnce is the number of
// lists in each round.
func (l *lister) run(ctx context.Context, method listing.Method, atOnce, rate int) (sample, error) {
	w := openloop.Puts{Rate: float64(rate), Keys: l.set.keys, Key: l.key, ValueBytes: l.set.bytes}
	var took, first []time.Duration
	keys := 0
	c, puts, err := measureUnderPuts(ctx, l.server, w, func() error {
		for began := time.Now(); len(took) == 0 || time.Since(began) < l.t.measure && len(took) < listRepeats*atOnce; {
			results := make([]listing.Result, atOnce)
			err := workload.InParallel(atOnce, func(i int) error {
				conn, err := process.Dial(l.server[0].Address)
				if err != nil {
					return err
				}
				results[i], err = listing.List(ctx, conn, method, listPrefix)
				return errors.Join(err, conn.Close())
			})
			if err != nil {
				return err
			}
			for _, r := range results {
				if r.Keys != l.set.keys {
					return fmt.Errorf("the list should have %d keys, but has %d", l.set.keys, r.Keys)
				}
				took, first, keys = append(took, r.Took), append(first, r.First), keys+r.Keys
			}
		}
		return nil
	})
	slices.Sort(took)
	slices.Sort(first)
	return sample{
		listMs: milliseconds(took, 0.5), firstMs: milliseconds(first, 0.5), perKey: per(c.cpu, keys),
		aboveMiB: mib(c.peakRSS - l.idle), listPut99: milliseconds(puts, 0.99),
	}, err
}
