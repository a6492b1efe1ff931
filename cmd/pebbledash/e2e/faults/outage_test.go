//go:build linux

package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/etcdclient"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// minorityDuration is how long a minority of the members runs before the others start. It is long enough for an
	// election.
	minorityDuration = 4 * time.Second

	// majorityTimeout is how long a restarted majority may take to answer writes. It must be shorter than the
	// startup timeout in package server, which kills a member that is not ready in time.
	majorityTimeout = 40 * time.Second

	// answersWhileDegraded is the number of requests that the cluster must answer while some of its members are down.
	answersWhileDegraded = 100

	// slowWriteCount is the number of writes that writeSlowly makes.
	slowWriteCount = 3
)

// outageArgs returns the members' flags for the outage tests. The flags allow membership changes in quick succession.
func outageArgs(shortLogs bool) []string {
	args := []string{"--strict-reconfig-check=false"}
	if !shortLogs {
		// Write the state to disk rarely, so that a killed member's state lacks some applied entries.
		args = append(args, "--snapshot-count=100000")
	}
	return args
}

// addMembers grows the cluster to its full size. If the cluster is already full, it first removes the oldest members.
// It kills and restarts all members once, after either the removals or the additions.
func addMembers(ctx context.Context, s *session, n int) error {
	s.beginChanges()
	shrunk := len(s.nonMembers()) == 0
	if shrunk {
		oldest, err := s.oldestVoters(ctx, n)
		if err != nil {
			return err
		}
		for _, m := range oldest {
			if err := s.perform(ctx, s.removeMemberSteps(m)); err != nil {
				return err
			}
		}
		// Every other time, cause the outage after the removals instead of after the additions.
		if n%2 == 1 {
			if err := s.awaitMembership(ctx); err != nil {
				return err
			}
			if err := s.outage(ctx, nil, s.rounds%2 == 0); err != nil {
				return err
			}
		}
	}
	for i, m := range s.nonMembers() {
		if err := s.perform(ctx, s.addMemberSteps(m, (n+i)%2 == 0)); err != nil {
			return err
		}
	}
	if shrunk && n%2 == 1 {
		return nil
	}
	if err := s.awaitMembership(ctx); err != nil {
		return err
	}
	return s.outage(ctx, nil, s.rounds%2 == 0)
}

// loseMembers destroys and replaces a majority of the members, one at a time, and then kills all members.
func loseMembers(ctx context.Context, s *session, _ int) error {
	s.beginChanges()
	old := slices.Clone(s.voters)
	for left := len(old)/2 + 1; left > 0; left-- {
		m, err := s.leader(ctx)
		if err != nil {
			return err
		}
		// Destroy the leader last, so that no other original member becomes the leader. The test needs those members to
		// restart from an outdated state on disk, and a leader brings that state up to date when it sends a snapshot.
		if i := slices.IndexFunc(old, func(o *member) bool { return o != m }); left > 1 || !slices.Contains(old, m) {
			m = old[i]
		}
		old = without(old, m)
		if err := errors.Join(s.destroy(m), s.writeSlowly(ctx)); err != nil {
			return err
		}
		// Make the newest member the leader, so that none of the older members sends the next snapshot. They must keep
		// an outdated state on disk for this test, and sending a snapshot would bring it up to date.
		if left == 1 {
			if err := s.tryMakeLeader(ctx, s.voters[len(s.voters)-1]); err != nil {
				return err
			}
		}
		if err := s.perform(ctx, append(s.removeMemberSteps(m), s.addMemberSteps(m, true)...)); err != nil {
			return err
		}
	}
	if err := s.awaitMembership(ctx); err != nil {
		return err
	}
	return s.outage(ctx, nil, s.rounds%2 == 1)
}

// killAfterChange kills all members right after a membership change. Depending on n, that change is a promotion, a
// removal or an addition.
func killAfterChange(ctx context.Context, s *session, n int) error {
	s.beginChanges()
	change := []string{memberPromoted, memberRemoved, memberAdded}[n%3]
	var steps []membershipStep
	nonMembers := s.nonMembers()
	if len(nonMembers) == 0 || change == memberRemoved {
		for _, m := range nonMembers {
			if err := s.perform(ctx, s.addMemberSteps(m, true)); err != nil {
				return err
			}
		}
		var err error
		if nonMembers, err = s.oldestVoters(ctx, n/3); err != nil {
			return err
		}
		for _, m := range nonMembers {
			steps = append(steps, s.removeMemberSteps(m)...)
		}
	}
	for i, m := range nonMembers {
		steps = append(steps, s.addMemberSteps(m, change == memberPromoted || i == 0)...)
	}
	last := len(steps) - 1
	for steps[last].change != change {
		last--
	}
	if err := s.perform(ctx, steps[:last]); err != nil {
		return err
	}
	leader, err := s.leader(ctx)
	if err != nil {
		return err
	}
	if err := s.perform(ctx, steps[last:last+1]); err != nil {
		return err
	}
	// After a removal, kill all members at once, to test that they have saved the removal's commit index in time. A
	// member that ran longer would get more chances to save that index, which could hide a bug.
	if err := s.outage(ctx, leader, change == memberRemoved || s.rounds%2 == 0); err != nil {
		return fmt.Errorf("after the %s: %w", change, err)
	}
	return s.perform(ctx, steps[last+1:])
}

// oldestVoters returns the oldest voters, for the caller to remove. n selects the variant of the test: even variants
// leave the leader out.
func (s *session) oldestVoters(ctx context.Context, n int) ([]*member, error) {
	leader, err := s.leader(ctx)
	if err != nil {
		return nil, err
	}
	all := slices.Clone(s.voters)
	if n%2 == 0 {
		// Keep the leader, to avoid an election. An election makes the members save their commit index, and the test
		// checks that they save it without this help.
		all = without(all, leader)
	}
	return all[:s.fault.spares], nil
}

// tryMakeLeader makes the given member the leader of all groups. If the leadership cannot be moved at the moment,
// tryMakeLeader gives up and returns nil.
func (s *session) tryMakeLeader(ctx context.Context, to *member) error {
	from, err := s.leader(ctx)
	if err != nil {
		return err
	}
	if from != to {
		if err := s.transferLeadership(ctx, from, to); errors.Is(err, errNotMoved) {
			return nil
		} else if err != nil {
			return err
		}
	}
	if s.target != server.Pebbledash {
		return nil
	}
	waiting, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_ = etcdclient.Retry(waiting, func(ctx context.Context) error { // Ignore the error: the leader may have changed again.
		metrics, err := s.groupMetrics(ctx, to)
		for group, leads := range metrics[metricLeads] {
			if leads == 0 {
				return fmt.Errorf("%s does not lead %s", to.name, group)
			}
		}
		return err
	})
	return ctx.Err()
}

// writeSlowly makes a few writes. It pauses after each write, so that all members learn of the commit.
func (s *session) writeSlowly(ctx context.Context) error {
	c := &client{name: "slow client", recorder: s.recorder, library: s.clusterClient}
	for i := range slowWriteCount {
		q := request{then: []step{{verb: put, key: numberedKey(prefixes[len(prefixes)-1], i)}}}
		if _, err := c.doUntilAnswered(ctx, q); err != nil {
			return err
		}
		if err := s.wait(ctx, briefDuration/2); err != nil {
			return err
		}
	}
	return nil
}

// outage kills all members, and restarts them in the order in which they were killed. It checks that a minority answers
// only serializable reads, and that a majority accepts writes. If leader is nil, outage looks it up.
func (s *session) outage(ctx context.Context, leader *member, killAtOnce bool) (err error) {
	if leader == nil {
		if leader, err = s.leader(ctx); err != nil {
			return err
		}
	}
	order, err := s.killMembers(ctx, leader, killAtOnce)
	if err != nil {
		return err
	}
	// Restart in three steps: a minority (order[:few]), then enough for a majority (order[:enough]), then the rest.
	few := 0
	for !s.isQuorumInEither(order[:few+1]) {
		few++
	}
	enough := few + 1
	for enough < len(order) && !s.isQuorumInBoth(order[:enough]) {
		enough++
	}
	for _, m := range order[:enough] {
		if err := s.countIfStale(ctx, m); err != nil {
			return err
		}
	}
	var starts []<-chan error
	if few > 0 {
		starts = append(starts, s.restartAsync(ctx, order[:few]...))
		if err := s.checkNoWrites(ctx, minorityDuration, few, len(s.voters)); err != nil {
			return err
		}
	}
	for i, m := range order {
		if m.up.Load() != (i < few) || m.srv.IsRunning() != (i < few) {
			return fmt.Errorf("%s exited unexpectedly, or restarted too early; end of its log:\n%s", m.name, m.srv.LogTail())
		}
	}
	limited, cancel := context.WithTimeout(ctx, majorityTimeout)
	defer cancel()
	if err := s.injectFault(limited, func() error {
		starts = append(starts, s.restartAsync(ctx, order[few:enough]...))
		return nil
	}); err != nil {
		return fmt.Errorf("%d of %d members are up: %w", enough, len(s.voters), err)
	}
	if err := s.await(ctx, s.recorder.afterAnswers(answersWhileDegraded)); err != nil {
		return err
	}
	starts = append(starts, s.restartAsync(ctx, order[enough:]...))
	for _, started := range starts {
		err = errors.Join(err, <-started)
	}
	return err
}

// killMembers kills all members. It returns the members to restart, in the order in which they were killed.
//
// If killAtOnce is false, it first kills only some of the oldest members. The remaining majority serves for a
// while, and is then killed too.
func (s *session) killMembers(ctx context.Context, leader *member, killAtOnce bool) ([]*member, error) {
	var first, rest []*member
	for _, m := range s.members {
		if m.up.Load() && !m.leaving.Load() {
			rest = append(rest, m)
		}
	}
	for _, m := range s.voters {
		// Keep the leader running, because an election might fail. The membership has just changed, and members that
		// have not applied the change need a quorum of the old voters.
		left := without(rest, m)
		if !killAtOnce && m != leader && len(left) < len(rest) &&
			(s.isQuorumInBoth(left) || slices.Contains(left, leader) && server.IsMajority(left, s.voters)) {
			first, rest = append(first, m), left
		}
	}
	if len(first) > 0 {
		if err := s.kill(first...); err != nil {
			return nil, err
		}
		s.recorder.resumeWorkers()
		if _, err := s.write(ctx); err != nil {
			return nil, err
		}
		if err := s.await(ctx, s.recorder.afterAnswers(answersWhileDegraded)); err != nil {
			return nil, err
		}
	}
	s.random.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	if len(first) > 0 && s.random.IntN(2) == 0 {
		for _, m := range rest {
			if err := errors.Join(s.kill(m),
				s.wait(ctx, time.Duration(s.random.Int64N(int64(briefDuration))))); err != nil {
				return nil, err
			}
		}
	}
	// Also kill removed members that are still running.
	up := slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool { return !m.up.Load() })
	err := s.kill(up...)
	s.recorder.resumeWorkers()
	return append(first, rest...), err
}

// restartAsync restarts members in the background, because a minority may never report that it is ready. The returned
// channel receives the result of the restart.
func (s *session) restartAsync(ctx context.Context, members ...*member) <-chan error {
	done := make(chan error, 1)
	go func() { done <- s.restart(ctx, members...) }()
	return done
}

// beginChanges prepares for a series of membership changes. Two times out of three it pauses the clients, to test that
// members save their commit index without the help of later writes.
func (s *session) beginChanges() {
	if s.rounds%3 != 0 {
		s.recorder.pauseWorkers()
	}
}

// countIfStale reads a killed member's files. It increments s.staleMembers if the last membership change is in the log,
// but not yet in the state.
func (s *session) countIfStale(ctx context.Context, m *member) error {
	if s.target != server.Pebbledash {
		return nil
	}
	out, err := exec.CommandContext(ctx, s.program, "groups", "-w", "json", m.srv.DataDir()).Output()
	if err != nil {
		return fmt.Errorf("groups of %s: %w", m.name, err)
	}
	var files struct {
		Groups []struct {
			Name    string
			Applied uint64 `json:"applied_index"`
			Last    uint64 `json:"last_index"`
		}
	}
	if err := json.Unmarshal(out, &files); err != nil {
		return err
	}
	for _, g := range files.Groups {
		if g.Name == core && g.Applied <= s.indexBeforeChange && g.Last > s.indexBeforeChange {
			s.staleMembers++
		}
	}
	return nil
}
