//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/benchmarks/process"
	"github.com/pebbledash/pebbledash/benchmarks/rows"
	"github.com/pebbledash/pebbledash/benchmarks/stats"
)

const (
	// A cell has up to maxRounds rounds. It begins no further one after roundsTimeout.
	maxRounds     = 3
	roundsTimeout = 2 * time.Second
	maxBatchCalls = 256
	cellTimeout   = 3 * time.Minute
)

// restart is the one row that no client sends. It lasts from a killed follower's start to its first linearizable read.
var restart = &rows.Row{Name: "restart of a member"}

// A cell is a row on one store, through one interface, at one member.
type cell struct {
	row          *rows.Row
	store        string
	isJSON       bool
	isAtFollower bool
	// results has an element for each program.
	results []result
}

// A result holds a program's side of a cell, and the side with which it is compared.
type result struct {
	own, reference *side
	// growth is the factor by which the job of own is larger than that of reference.
	growth float64
}

// A side holds the measurements of one cluster in a cell.
type side struct {
	cluster *cluster
	member  *process.Server
	session *rows.Session
	// rounds holds the costs of a call in each round.
	rounds []cost
	err    error
}

// A cost has microseconds of CPU, microseconds of time, and allocated bytes.
type cost [3]float64

const (
	cpuCost = iota
	timeCost
	allocatedCost
)

func (c *cell) name() string {
	via := "gRPC"
	if c.isJSON {
		via = "JSON"
	}
	at := "leader"
	if c.isAtFollower {
		at = "follower"
	}
	if c.row.Method == nil {
		return c.row.Name + "; " + c.store
	}
	return fmt.Sprintf("%s; %s; %s; %s", c.row.Name, via, at, c.store)
}

// judged returns the result of the last program.
func (c *cell) judged() result { return c.results[len(c.results)-1] }

func (r result) err() error { return cmp.Or(r.own.err, r.reference.err) }

// ratio returns the median of the rounds' ratios of one cost. It is NaN if a side has failed.
func (r result) ratio(kind int) float64 {
	if r.err() != nil {
		return math.NaN()
	}
	return stats.Summarize(stats.Ratios(r.own.costs(kind), r.reference.costs(kind))).Median / r.growth
}

// worst returns the greater ratio of CPU and time.
func (r result) worst() float64 { return max(r.ratio(cpuCost), r.ratio(timeCost)) }

func (s *side) costs(kind int) (all []float64) {
	for _, round := range s.rounds {
		all = append(all, round[kind])
	}
	return all
}

// measure runs a cell. clusters has one for each program, and then etcd's. All sides make the same calls, and take turns.
func (b *bench) measure(ctx context.Context, c *cell, clusters []*cluster) {
	ctx, cancel := context.WithTimeout(ctx, cellTimeout)
	defer cancel()
	sides := b.sidesOf(c, clusters)
	each := func(step func(*side) error) {
		for _, s := range sides {
			if s.err == nil {
				s.err = step(s)
			}
		}
	}
	each(func(s *side) error { return s.open(ctx, c) })
	opened := slices.DeleteFunc(slices.Clone(sides), func(s *side) bool { return s.err != nil })

	// The first calls warm up. If they are short, the next ones show how many fill a round.
	clients := max(c.row.Clients, 1)
	var slowest time.Duration
	for i := 0; i < 2 && slowest < 4*b.batch; i++ {
		slowest = 0
		each(func(s *side) error {
			began := time.Now()
			err := s.calls(ctx, b.lastCall+1, clients, clients, (*rows.Session).Call)
			slowest = max(slowest, time.Since(began))
			return err
		})
		b.lastCall += int64(clients)
	}
	calls := min(clients*int(1+b.batch/max(slowest, 1)), maxBatchCalls)
	if c.row.IsExclusive && c.row.HasSteps() {
		calls = 1
	}
	for began, round := time.Now(), 0; round < maxRounds && time.Since(began) < roundsTimeout; round++ {
		each(func(s *side) error { return s.round(ctx, b.lastCall+1, calls, clients) })
		b.lastCall += int64(calls)
		slices.Reverse(sides)
	}
	for _, s := range opened {
		s.err = errors.Join(s.err, s.session.Close(ctx))
	}
}

// sidesOf gives a cell its results, and returns their different sides.
func (b *bench) sidesOf(c *cell, clusters []*cluster) (sides []*side) {
	etcd := &side{cluster: clusters[len(b.programs)]}
	for i := range b.programs {
		r := result{own: &side{cluster: clusters[i]}, reference: etcd, growth: 1}
		sides = append(sides, r.own)
		if c.row.IsOwn {
			r.reference = &side{cluster: b.smalls[i]}
			sides = append(sides, r.reference)
			if c.row.Grows {
				r.growth = r.own.cluster.target.Store.Growth()
			}
		}
		c.results = append(c.results, r)
	}
	if !c.row.IsOwn {
		sides = append(sides, etcd)
	}
	return sides
}

func (s *side) open(ctx context.Context, c *cell) error {
	member, target, err := s.cluster.member(ctx, c.isAtFollower || c.row == restart)
	if err != nil {
		return err
	}
	s.member = member
	s.session = &rows.Session{Target: target, Row: c.row, IsJSON: c.isJSON}
	return s.session.Open(ctx)
}

// calls runs a step for count calls, whose numbers begin with first.
func (s *side) calls(ctx context.Context, first int64, count, clients int, step func(*rows.Session, context.Context, int64) error) error {
	if s.session.Row == restart {
		return nil
	}
	var taken atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	for range clients {
		group.Go(func() (err error) {
			for i := taken.Add(1) - 1; i < int64(count) && err == nil; i = taken.Add(1) - 1 {
				err = step(s.session, ctx, first+i)
			}
			return err
		})
	}
	return group.Wait()
}

func (s *side) round(ctx context.Context, first int64, count, clients int) (err error) {
	if s.session.Row == restart {
		return s.restart(ctx)
	}
	if err := s.calls(ctx, first, count, clients, (*rows.Session).Prepare); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.calls(ctx, first, count, clients, (*rows.Session).Clean)) }()
	if _, err := s.cluster.settle(); err != nil {
		return err
	}
	// Reading the allocations allocates too, so two readings come first.
	var allocated [3]int64
	for i := range 2 {
		if allocated[i], err = s.cluster.allocatedBytes(ctx); err != nil {
			return err
		}
	}
	cpuBefore, err := s.cluster.cpu()
	if err != nil {
		return err
	}
	began := time.Now()
	if err := s.calls(ctx, first, count, clients, (*rows.Session).Run); err != nil {
		return err
	}
	took := time.Since(began)
	cpuAfter, err := s.cluster.settle()
	if err != nil {
		return err
	}
	allocated[2], err = s.cluster.allocatedBytes(ctx)
	bytes := max(allocated[2]-2*allocated[1]+allocated[0], 0)
	n := float64(count)
	s.rounds = append(s.rounds, cost{microseconds(cpuAfter-cpuBefore) / n, microseconds(took) / n, float64(bytes) / n})
	return err
}

// restart measures only the restarted member.
func (s *side) restart(ctx context.Context) error {
	if err := s.member.Kill(); err != nil {
		return err
	}
	if err := s.member.Start(ctx); err != nil {
		return err
	}
	used, err := s.member.CPU()
	s.rounds = append(s.rounds, cost{microseconds(used), microseconds(s.member.StartupTime), math.NaN()})
	s.cluster.http.CloseIdleConnections()
	return err
}

func microseconds(d time.Duration) float64 { return d.Seconds() * 1e6 }
