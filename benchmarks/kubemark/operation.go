//go:build linux

package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// operation is a maintenance procedure that is carried out on the store while the load runs.
type operation struct {
	// members is the number of members that the store must have when the operation begins.
	members int
	run     func(context.Context, *turn) error
}

// operations holds the maintenance procedures that the -during flag can select. docs/operations describes
// them.
var operations = map[string]operation{
	"rolling-restart": {3, rollingRestart},
	"replace-member":  {3, replaceMember},
	"grow":            {1, grow},
	"snapshot":        {3, restoreSnapshot},
}

// A step holds the measurements for one part of a maintenance procedure.
type step struct {
	name   string
	took   time.Duration
	failed int // failed counts the API calls that failed during this step or in the pause after it.
}

// step runs and times one step of an operation.
func (t *turn) step(name string, do func() error) error {
	t.settleFailures()
	_, failed := t.callStats.counts()
	began := time.Now()
	err := do()
	// A step's failure count is the total at its end minus the total at its start. Store the negated starting total
	// here; settleFailures adds the final total.
	t.result.steps = append(t.result.steps, step{name, time.Since(began), -failed})
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// plannedStep is a step that has not run yet.
type plannedStep struct {
	name string
	do   func() error
}

// inOrder runs steps in order, and stops at the first failure.
func (t *turn) inOrder(steps ...plannedStep) error {
	for _, planned := range steps {
		if err := t.step(planned.name, planned.do); err != nil {
			return err
		}
	}
	return nil
}

// settleFailures finishes counting the latest step's failures.
//
// REQUIRES: it is called once per step, when the next step begins or the load ends.
func (t *turn) settleFailures() {
	if n := len(t.result.steps); n > 0 {
		_, failed := t.callStats.counts()
		t.result.steps[n-1].failed += failed
	}
}

// operate runs the operation chosen with the -during flag, such as a rolling restart. The operation begins a quarter of
// the way through the steady load.
func (t *turn) operate(ctx context.Context) error {
	if t.plan.operationName == "" {
		return nil
	}
	if !pause(ctx, t.plan.steady/4) {
		return ctx.Err()
	}
	if err := operations[t.plan.operationName].run(ctx, t); err != nil {
		return fmt.Errorf("%s: %w", t.plan.operationName, err)
	}
	return nil
}

func rollingRestart(ctx context.Context, t *turn) error {
	s := t.cluster.store
	for i, m := range s.members {
		if err := t.inOrder(
			plannedStep{m.name + " ends", func() error { return s.stopMember(i) }},
			plannedStep{m.name + " serves again", func() error { return s.startMember(ctx, i) }},
		); err != nil {
			return err
		}
		if !pause(ctx, t.plan.steady/8) {
			return ctx.Err()
		}
	}
	return nil
}

func replaceMember(ctx context.Context, t *turn) error {
	s := t.cluster.store
	const lostMember = 2
	others := s.urls[:lostMember]
	if err := t.step("the last member is lost with its data", func() error {
		if err := s.stopMember(lostMember); err != nil {
			return err
		}
		return os.RemoveAll(s.members[lostMember].data)
	}); err != nil {
		return err
	}
	if !pause(ctx, t.plan.steady/8) {
		return ctx.Err()
	}
	if err := t.step("it is removed", func() error { return s.removeMember(ctx, others, memberName(lostMember)) }); err != nil {
		return err
	}
	return t.join(ctx, lostMember, others)
}

func grow(ctx context.Context, t *turn) error {
	s := t.cluster.store
	for i := 1; i < 3; i++ {
		if err := t.join(ctx, i, s.urls[:i]); err != nil {
			return err
		}
	}
	return nil
}

// join adds member i to the cluster, and waits until it is a voter and serves requests. The membership changes are sent
// to the given endpoints of the other members.
func (t *turn) join(ctx context.Context, i int, others []string) error {
	s := t.cluster.store
	name := memberName(i)
	return t.inOrder(
		plannedStep{name + " is announced", func() error { return s.addLearner(ctx, others, i) }},
		plannedStep{name + " starts", func() error { return s.launchJoining(i) }},
		plannedStep{name + " has a vote", func() error { return s.promote(ctx, others, name) }},
		plannedStep{name + " serves", func() error { return s.waitMember(ctx, i) }},
	)
}

// restoreSnapshot saves a snapshot under load, lets the load continue for a while, and then restores the snapshot.
func restoreSnapshot(ctx context.Context, t *turn) error {
	s := t.cluster.store
	api := t.cluster.apiserver
	file := filepath.Join(t.cluster.dir, "snapshot.db")
	if err := t.step("a snapshot is saved", func() error { return s.saveSnapshot(ctx, file) }); err != nil {
		return err
	}
	if !pause(ctx, t.plan.steady/8) {
		return ctx.Err()
	}
	return t.inOrder(
		plannedStep{"kube-apiserver and the members end", func() error {
			// Kill kube-apiserver, because a graceful shutdown would wait for its watchers.
			if err := api.Kill(); err != nil {
				return err
			}
			for i := range s.members {
				if err := s.stopMember(i); err != nil {
					return err
				}
			}
			return nil
		}},
		plannedStep{"the snapshot is restored", func() error { return s.restoreSnapshot(ctx, file) }},
		plannedStep{"the members serve", func() error { return s.start(ctx) }},
		plannedStep{"kube-apiserver serves", func() error {
			if err := api.start(); err != nil {
				return err
			}
			if err := t.cluster.waitAPI(ctx); err != nil {
				return err
			}
			// kube-apiserver has restarted and its counters are zero, so take a new baseline.
			var err error
			t.before, err = t.read(ctx)
			return err
		}},
		plannedStep{"all nodes are ready", func() error { return t.cluster.waitNodes(ctx, t.plan.nodes, func(int) {}) }},
	)
}
