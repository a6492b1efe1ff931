package crash_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// majorityTimeout is how long a restarted majority may take to answer.
	majorityTimeout = 40 * time.Second

	// minorityDuration is how long a minority runs alone. Each member campaigns at least once in two election timeouts,
	// so an election that can succeed does.
	minorityDuration = 5 * electionTimeout
)

// restartOrder returns the members in the order of their restart. Mostly those that were down longest come first.
func (r *round) restartOrder() server.Cluster {
	order := slices.Clone(r.members)
	r.shuffle(order)
	if r.random.IntN(4) > 0 {
		order = slices.Concat(r.killed, order.Without(r.killed...))
	}
	return order
}

// restartInStages restarts a minority, then a majority, then the member that takes the load, and then the rest.
func (r *round) restartInStages(ctx context.Context) error {
	order := r.restartOrder()
	few := 0
	for r.isMinority(order[:few+1]) {
		few++
	}
	enough := few + 1
	for enough < len(order) && !r.isMajority(order[:enough]) {
		enough++
	}
	if len(r.killed) < 2 && r.random.IntN(3) == 0 {
		// Start the majority at once, and maybe more.
		few = 0
		enough += r.random.IntN(len(order) - enough + 1)
	}
	if err := r.countStale(ctx, order[:enough]); err != nil {
		return err
	}
	r.setProgram(r.nextProgram)
	r.killed = nil

	if err := r.startMinority(ctx, order[:few]); err != nil {
		return err
	}
	if err := r.startMajority(ctx, order[:enough], order[few:enough]); err != nil {
		return err
	}
	if !slices.Contains(order[:enough], r.server) {
		if err := r.server.StartAsync(); err != nil {
			return err
		}
	}
	if err := r.server.AwaitServing(ctx); err != nil {
		return err
	}
	r.ledger.startServerRun()
	r.writeMarker(r.t)
	r.verify(r.t)
	rest := order[enough:].Without(r.server)
	r.t.Logf("restart of the rest: %s", rest)
	return rest.StartAsync()
}

// countStale counts the killed members that have the last membership change in their log, but not in their state.
func (r *round) countStale(ctx context.Context, members server.Cluster) error {
	if !r.countsStale {
		return nil
	}
	for _, m := range members {
		stale, err := isStale(ctx, m, r.indexBeforeChange)
		if err != nil {
			return err
		}
		if stale {
			r.counts.stale++
		}
	}
	return nil
}

// startMinority starts members that are too few, and checks that they find no leader and answer no request.
func (r *round) startMinority(ctx context.Context, minority server.Cluster) error {
	if len(minority) == 0 {
		return nil
	}
	r.t.Logf("restart of a minority: %s", minority)
	if err := minority.StartAsync(); err != nil {
		return err
	}
	return server.Each(minority, func(m *server.Server) error {
		err := r.retryAt(ctx, m, func(ctx context.Context) error {
			_, err := r.metric(ctx, m, hasLeaderMetric)
			return err
		})
		if err != nil {
			return err
		}
		return r.checkNoService(ctx, m)
	})
}

// checkNoService checks for minorityDuration that a member shows none of the signs of a majority.
func (r *round) checkNoService(ctx context.Context, m *server.Server) error {
	ctx, cancel := context.WithTimeout(ctx, minorityDuration)
	defer cancel()
	c := r.clientOf(m)
	type sign struct {
		what string
		try  func(context.Context) error
	}
	return server.Each([]sign{
		{"answers a linearizable read", c.readAll},
		{"answers a write", c.writeOne},
		{"has a leader", func(ctx context.Context) error {
			if has, err := r.metric(ctx, m, hasLeaderMetric); has == 0 {
				return errors.Join(errors.New("no leader"), err)
			}
			return nil
		}},
	}, func(s sign) error {
		if etcdclient.Retry(ctx, s.try) == nil {
			return fmt.Errorf("%s %s, although only a minority is running", m.Name(), s.what)
		}
		return nil
	})
}

// startMajority starts the members that complete a majority. Each of its voters must then answer a write and a read.
func (r *round) startMajority(ctx context.Context, majority, missing server.Cluster) error {
	r.t.Logf("restart of %s, which makes a majority", missing)
	if err := missing.StartAsync(); err != nil {
		return err
	}
	for _, m := range majority {
		if !slices.Contains(r.voters, m) {
			continue // A learner refuses these requests.
		}
		c := r.clientOf(m)
		for _, request := range []func(context.Context) error{c.readAll, c.writeOne} {
			if err := r.retryAt(ctx, m, request); err != nil {
				return fmt.Errorf("with a majority (%s) running: %w", majority, err)
			}
		}
	}
	return checkRunning(majority)
}

// retryAt repeats a request to a member until it is answered. It fails if the member exits, or after majorityTimeout.
func (r *round) retryAt(ctx context.Context, m *server.Server, request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, majorityTimeout)
	defer cancel()
	ctx, cancel = m.WhileRunning(ctx)
	defer cancel()
	err := etcdclient.Retry(ctx, func(ctx context.Context) error {
		// If the leader fails, a request may be lost and never answered.
		ctx, cancel := context.WithTimeout(ctx, requestTimeout/5)
		defer cancel()
		return request(ctx)
	})
	if err != nil {
		return errors.Join(fmt.Errorf("%s does not answer: %w", m.Name(), err), checkRunning(server.Cluster{m}))
	}
	return nil
}

// awaitCaughtUp waits until a member answers a linearizable read. The read is not recorded, so it may run under load.
func (r *round) awaitCaughtUp(ctx context.Context, m *server.Server) error {
	return r.retryAt(ctx, m, func(ctx context.Context) error {
		_, err := pb.NewKVClient(r.conns[m]).Range(ctx, &pb.RangeRequest{Key: []byte(root)})
		return err
	})
}

// writeSlowly makes a few writes, with pauses.
func (r *round) writeSlowly(ctx context.Context) error {
	c := r.clientOf(r.server)
	for range 3 {
		err := r.retryAt(ctx, r.server, func(ctx context.Context) error {
			err := c.writeOne(ctx)
			if err != nil {
				r.ledger.recordLeaderChange()
			}
			return err
		})
		if err != nil {
			return err
		}
		<-r.clk.After(commitPause)
	}
	return nil
}

// clientOf returns a client of any member.
//
// NB: use only the first member under load. Another one can be ahead of it, and the checker would take the first one's
// next serializable read for a step back.
func (r *round) clientOf(m *server.Server) *client {
	c := newClient("a client of "+m.Name(), r.ledger, r.conns[m])
	c.isOtherMember = m != r.server
	return c
}

func (c *client) readAll(ctx context.Context) error {
	_, err := c.listAll(ctx, 0)
	return err
}

func (c *client) writeOne(ctx context.Context) error {
	_, err := c.do(ctx, plain(checker.Step{Verb: checker.Put, Key: "/crash/probe"}))
	return err
}
