//go:build linux

package faults

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// During these faults a single raft group serves. So the fault lasts until every group has taken a write.

// writeAllGroups writes a key with each prefix through m, and repeats each write until it is answered.
func (s *session) writeAllGroups(ctx context.Context, m *member) error {
	c := &client{name: fmt.Sprintf("probe of member %d", m.node), recorder: s.recorder, library: m.lib}
	var writes errgroup.Group
	for _, prefix := range prefixes {
		writes.Go(func() error {
			_, err := c.doUntilAnswered(ctx, checker.Request{Then: []checker.Step{{Verb: checker.Put, Key: numberedKey(prefix, 0)}}})
			return err
		})
	}
	return writes.Wait()
}

// partitionPartially splits the members into two zones that cannot reach each other. One member, the hub, reaches both.
// n selects whether the hub is the leader, a follower, or a follower that restarts while no zone has a quorum.
func partitionPartially(ctx context.Context, s *session, n int) error {
	hub, err := s.leaderOrFollower(ctx, min(n%3, 1))
	if err != nil {
		return err
	}
	rest := s.others(hub)
	err = s.injectFault(ctx, func() (err error) {
		for _, a := range rest[:len(rest)/2] {
			for _, b := range rest[len(rest)/2:] {
				err = errors.Join(err, s.cut(a.node, b.node), s.cut(b.node, a.node))
			}
		}
		return err
	})
	if err == nil && n%3 == 2 {
		err = errors.Join(s.kill(hub), s.wait(ctx, leaderLossDuration), s.restart(ctx, hub))
	}
	return errors.Join(err, s.wait(ctx, leaderLossDuration), s.writeAllGroups(ctx, hub), s.heal())
}

// thinLinks limits the followers' links, and sends the leader a burst of events that fills them for two seconds.
func thinLinks(ctx context.Context, s *session, _ int) error {
	const burstValues = 24
	leader, err := s.leader(ctx)
	if err != nil {
		return err
	}
	rest := s.others(leader)
	if err := server.Each(rest, func(m *member) error { return s.limit(m.node, "20mbit") }); err != nil {
		return err
	}
	c := &client{name: "burst", recorder: s.recorder, library: leader.lib}
	const key = "/registry/events/burst"
	var burst sync.WaitGroup
	err = s.injectFault(ctx, func() error {
		for i := 0; i < burstValues && s.flooded < maxFloodValues; i++ {
			s.flooded++
			value := base64.StdEncoding.EncodeToString([]byte(randomValue(floodBytes * 3 / 4)))
			burst.Go(func() { c.do(ctx, checker.Request{Then: []checker.Step{{Verb: checker.Put, Key: key, Value: value}}}) })
		}
		return nil
	})
	burst.Wait()
	c.do(ctx, checker.Request{Then: []checker.Step{{Verb: checker.Put, Key: key}}}) // Keep the large value out of later reads.
	return errors.Join(err, s.writeAllGroups(ctx, leader), server.Each(rest, func(m *member) error { return s.unlimit(m.node) }))
}

// distantMembers puts a round trip of 20, 50 or 80 ms between the members, and kills the leader.
func distantMembers(ctx context.Context, s *session, n int) (err error) {
	roundTrip := time.Duration(20+30*(n%3)) * time.Millisecond
	stop, err := s.delay(roundTrip / 2)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if err := errors.Join(s.wait(ctx, faultDuration), killLeader(ctx, s, n)); err != nil {
		return err
	}
	began := s.clk.Now()
	err = server.Each(s.members, func(m *member) error { return s.writeAllGroups(ctx, m) })
	if err == nil && s.clk.Since(began) < roundTrip {
		return errors.New("the packets were not delayed")
	}
	return err
}

// slowDisks imitates overloaded shared storage: all disks hang for longer than an election timeout, again and again.
func slowDisks(ctx context.Context, s *session, _ int) error {
	const (
		hang   = 1200 * time.Millisecond
		relief = 5 * time.Millisecond
	)
	slow, stop := context.WithCancel(ctx)
	var disks errgroup.Group
	for _, m := range s.members {
		disks.Go(func() (err error) {
			for err == nil && slow.Err() == nil {
				err = errors.Join(m.disk.freeze(), s.wait(ctx, hang), m.disk.thaw(), s.wait(ctx, relief))
			}
			return err
		})
	}
	err := errors.Join(s.wait(ctx, 3*hang), s.injectFault(ctx, func() error { return nil }), s.writeAllGroups(ctx, s.members[0]))
	stop()
	return errors.Join(err, disks.Wait())
}

func randomValue(size int) string {
	value := make([]byte, size)
	_, _ = rand.Read(value)
	return string(value)
}
