package crash_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

const (
	// outageTimeout bounds an outage with its scenario.
	outageTimeout = 10 * requestTimeout

	// maxChangeDelay is the longest time between a membership change and the kill that interrupts it.
	maxChangeDelay = 60 * time.Millisecond

	// commitPause follows a slow write, so that all members learn of its commit.
	commitPause = 150 * time.Millisecond
)

// paces are the loads during the changes of members. A member saves its commit index when it writes log entries, so a
// busy member saves it often, and an idle member seldom.
var paces = []pace{{}, {}, {1, 300 * time.Millisecond}, {4, 150 * time.Millisecond}, fullPace}

// round is a cluster, and the session of the clients that use its first member.
type round struct {
	*session
	*cluster
	initialSize int
	// nextProgram is the program that the members restart with.
	nextProgram string
	// killed are the members that have been killed ahead of the others, in the order of their kills.
	killed server.Cluster

	// countsStale is set if the round looks for members whose state on disk lacks the last membership change.
	countsStale bool
	// indexBeforeChange is core's applied index before that change.
	indexBeforeChange uint64

	counts outageCounts
}

// outage plays a scenario under load, kills all members, restarts them, and completes the scenario.
func (r *round) outage(ctx context.Context, sc scenario) (err error) {
	ctx, cancel := context.WithTimeout(ctx, outageTimeout)
	defer cancel()
	p := paces[r.random.IntN(len(paces))]
	r.t.Logf("an outage %s; %d writers, with pauses of up to %v", sc.name, p.writers, p.pause)
	var later []step
	r.load(r.t, p, func(context.Context) { later, err = r.changeAndKill(ctx, sc) })
	if err != nil || r.hasViolation() {
		return err
	}
	r.counts.outages++
	if err := r.restartInStages(ctx); err != nil {
		return err
	}
	if err := r.perform(ctx, later...); err != nil {
		return err
	}
	// With these reads the checker notices any acknowledged write that a member lacks.
	for _, m := range r.members {
		if err := r.retryAt(ctx, m, r.clientOf(m).readAll); err != nil {
			return err
		}
	}
	return r.settle(ctx)
}

// changeAndKill plays a scenario up to its kill. It returns the steps that remain.
func (r *round) changeAndKill(ctx context.Context, sc scenario) ([]step, error) {
	steps := sc.steps(r)
	last := len(steps) - 1
	for sc.killAt != "" && steps[last].kind != sc.killAt {
		last--
	}
	if err := r.perform(ctx, steps[:last]...); err != nil {
		return nil, err
	}
	if sc.interrupts {
		return steps[last:], r.killDuring(ctx, steps[last])
	}
	if err := r.perform(ctx, steps[last]); err != nil {
		return nil, err
	}
	later := steps[last+1:]
	if sc.killAt == "" {
		if err := r.settle(ctx); err != nil {
			return nil, err
		}
	}
	// After a removal, always kill all members at once, to test that they have saved its commit index in time. A member
	// that ran longer would get more chances to save that index, which could hide a bug.
	if sc.killAt == remove || r.random.IntN(3) == 0 {
		return later, r.killAll()
	}
	return later, r.killInStages(ctx)
}

// settle waits until all members know of the last membership change, and checks the list of voters.
func (r *round) settle(ctx context.Context) error {
	// Write twice, so that every log on disk shows the change as committed. A member saves a new commit index with its
	// next write to the log.
	for range 2 {
		for _, m := range r.members {
			if err := r.awaitCaughtUp(ctx, m); err != nil {
				return err
			}
		}
		if err := r.writeSlowly(ctx); err != nil {
			return err
		}
	}
	r.otherVoters = r.voters
	return r.checkVoters(ctx)
}

// killAll kills all running members at once, also one that has just been removed.
func (r *round) killAll() error {
	r.t.Logf("kill -9 of %s", r.members.Running())
	r.ledger.expectErrors()
	exited := checkRunning(r.members.Without(r.killed...))
	all := server.Cluster(slices.Collect(maps.Keys(r.conns)))
	return errors.Join(exited, all.Kill())
}

// killDuring kills all members while an addition or a promotion is in progress.
func (r *round) killDuring(ctx context.Context, st step) error {
	if err := r.noteAppliedIndex(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	admin := r.admin(r.members.Without(st.member))
	sent := make(chan error, 1)
	go func() { sent <- st.send(ctx, admin) }()
	<-r.clk.After(time.Duration(r.random.Int64N(int64(maxChangeDelay))))
	err := r.killAll()
	cancel()
	if <-sent == nil {
		r.acknowledge(st)
	} else {
		r.t.Logf("%s %s was not answered", st.kind, st.member.Name())
		r.otherVoters = st.votersAfter(r.voters)
		r.counts.unanswered++
	}
	return err
}

// killInStages kills some members, lets the others serve a full load, and then kills those too.
func (r *round) killInStages(ctx context.Context) error {
	leader, err := r.leader(ctx)
	if err != nil {
		return err
	}
	early := r.earlyVictims(leader)
	if slices.Contains(early, leader) {
		r.ledger.recordLeaderChange()
	}
	if err := r.killSome(early...); err != nil {
		return err
	}
	r.load(r.t, fullPace, func(context.Context) {
		r.afterAcks(ctx, 1+r.random.IntN(maxAcks/4))
		if slices.Equal(r.voters, r.otherVoters) {
			r.moveLeader(ctx)
		}
		r.afterAcks(ctx, 1+r.random.IntN(maxAcks/4))
		if r.random.IntN(2) == 0 {
			err = r.killOneByOne()
		}
		err = errors.Join(err, r.killAll())
	})
	return err
}

// earlyVictims returns members without which the cluster still works. Mostly these are the oldest followers, whose
// state on disk predates all membership changes.
func (r *round) earlyVictims(leader *server.Server) server.Cluster {
	candidates := slices.Clone(r.members[1:])
	if r.random.IntN(3) == 0 {
		r.shuffle(candidates)
	} else {
		candidates = candidates.Without(leader)
	}
	var victims server.Cluster
	for _, m := range candidates {
		left := r.members.Without(victims...).Without(m)
		// Without the leader, an election must be possible, also among members that have not applied the last change.
		if r.isMajority(left) || (slices.Contains(left, leader) && server.IsMajority(left, r.voters)) {
			victims = append(victims, m)
		}
	}
	return victims
}

// moveLeader moves the leadership to the member that takes the load, or else away from it.
func (r *round) moveLeader(ctx context.Context) {
	running := r.voters.Running()
	if r.tryMakeLeader(ctx, r.server) || r.tryMakeLeader(ctx, running[len(running)-1]) {
		r.counts.leaderMoves++
	}
}

// killOneByOne kills the running members in random order, with short pauses.
func (r *round) killOneByOne() error {
	r.ledger.recordLeaderChange()
	r.ledger.expectErrors()
	running := r.members.Running()
	r.shuffle(running)
	for _, m := range running {
		if err := r.killSome(m); err != nil {
			return err
		}
		<-r.clk.After(time.Duration(r.random.Int64N(int64(2 * commitPause))))
	}
	return nil
}

func (r *round) killSome(members ...*server.Server) error {
	some := server.Cluster(members)
	r.t.Logf("kill -9 of %s", some)
	if err := checkRunning(some); err != nil {
		return err
	}
	r.killed = append(r.killed, some...)
	return some.Kill()
}

func (r *round) shuffle(members server.Cluster) {
	r.random.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
}
