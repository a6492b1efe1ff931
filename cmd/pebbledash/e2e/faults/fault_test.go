//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/e2e/internal/checker"
)

// fault is something that goes wrong with a cluster.
type fault struct {
	name string
	// minMembers is the smallest cluster size that the fault supports.
	minMembers int
	// measuredFrom names an event, such as "kill". The test measures the time from that event to the next successful
	// write. If measuredFrom is "", the fault has no such measurement.
	measuredFrom string
	// disks is set if each member needs its own disk.
	disks bool
	// faultFree is set if nothing fails: every request must be answered, and revisions have no gaps.
	faultFree bool
	// stages names the operations that the fault interrupts. If there are any, the members keep short raft logs, so
	// that a lagging member soon needs a snapshot.
	stages []string
	// long is set if the fault runs only with -duration.
	long bool
	// runOnce injects the fault, lets it last for a while, and repairs it. n selects a variant of the fault, and
	// increases with each call.
	runOnce func(ctx context.Context, s *session, n int) error
}

const (
	// faultDuration is how long most faults last.
	faultDuration = 1500 * time.Millisecond
	// leaderLossDuration is how long a leader must be unreachable to lose its leadership.
	leaderLossDuration = 2500 * time.Millisecond

	// valuesPerFlood is the maximum number of values that one call of flood writes.
	valuesPerFlood = 150
	// maxFloodValues is the maximum number of values that flood writes in a whole session. The limit is needed
	// because the test keeps the history in memory.
	maxFloodValues = 1000
	// floodBytes is the size of each value that flood writes.
	floodBytes = 250 << 10
)

// suite lists all faults, in the order in which the report shows them.
var suite = []fault{
	{name: "none", minMembers: 1, faultFree: true, runOnce: noFault},
	{name: "kill -9 leader", minMembers: 1, measuredFrom: "kill", runOnce: killLeader},
	{name: "kill -9 follower", long: true, minMembers: 3, measuredFrom: "kill", runOnce: killFollower},
	{name: "kill -9 majority", minMembers: 3, measuredFrom: "restart", runOnce: killMajority},
	{name: "restart of all", minMembers: 1, measuredFrom: "restart", runOnce: restartAll},
	{name: "partition leader", minMembers: 3, measuredFrom: "cut", runOnce: partitionLeader},
	{name: "partition minority", long: true, minMembers: 3, measuredFrom: "cut", runOnce: partitionMinority},
	{name: "asymmetric partition", minMembers: 3, measuredFrom: "cut", runOnce: partitionOneWay},
	{name: "flapping partition", minMembers: 3, measuredFrom: "first cut", runOnce: flap},
	{name: "partial partition", minMembers: 3, measuredFrom: "cut", runOnce: partitionPartially},
	{name: "thin links", long: true, minMembers: 3, measuredFrom: "burst", runOnce: thinLinks},
	{name: "distant members", long: true, minMembers: 3, measuredFrom: "kill", runOnce: distantMembers},
	{name: "SIGSTOP leader", minMembers: 1, measuredFrom: "SIGSTOP", runOnce: suspendLeader},
	{name: "slow disk", long: true, minMembers: 1, measuredFrom: "slow", disks: true, runOnce: slowDisk},
	{name: "slow disks everywhere", long: true, minMembers: 1, measuredFrom: "slow", disks: true, runOnce: slowDisks},
	{name: "hanging disk", long: true, minMembers: 1, measuredFrom: "hang", disks: true, runOnce: hangDisk},
	{name: "full disk", minMembers: 1, measuredFrom: "full", disks: true, runOnce: fullDisk},
	{name: "leader moved", minMembers: 3, measuredFrom: "move", runOnce: moveLeader},
	{name: "member replaced", minMembers: 3, measuredFrom: "removal", runOnce: replaceMember},
	{name: "in a restore", minMembers: 3, measuredFrom: "end", disks: true, runOnce: interruptRestore, stages: []string{"restore"}},
	{name: "in a start or stop", minMembers: 3, measuredFrom: "end", disks: true, runOnce: interruptStartAndStop, stages: []string{"start", "stop"}},
	{
		name: "in a change of members", minMembers: 3, measuredFrom: "end", disks: true, runOnce: interruptMemberChange,
		stages: []string{"update", "removal", "addition", "first restore", "promotion"},
	},
	{name: "in a compaction or copy", minMembers: 3, measuredFrom: "end", disks: true, runOnce: interruptMaintenance, stages: []string{"compaction", "snapshot", "backup"}},
}

func noFault(ctx context.Context, s *session, _ int) error { return s.wait(ctx, faultDuration) }

// killLeader kills the leader, and starts it again.
func killLeader(ctx context.Context, s *session, _ int) error {
	m, err := s.leader(ctx)
	if err != nil {
		return err
	}
	return s.crash(ctx, m)
}

// killFollower kills a member that does not lead.
func killFollower(ctx context.Context, s *session, n int) error {
	m, err := s.follower(ctx, n)
	if err != nil {
		return err
	}
	return s.crash(ctx, m)
}

// follower returns a follower, chosen by n. If there is only one member, it returns that member.
func (s *session) follower(ctx context.Context, n int) (*member, error) {
	leader, err := s.leader(ctx)
	if err != nil {
		return nil, err
	}
	rest := s.others(leader)
	if len(rest) == 0 {
		return leader, nil
	}
	return rest[n%len(rest)], nil
}

// crash kills a member and restarts it.
func (s *session) crash(ctx context.Context, m *member) error {
	if len(s.members) == 1 {
		// Restart the only member at once, because no write can succeed without it.
		return s.injectFault(ctx, func() error { return errors.Join(s.kill(m), s.restart(ctx, m)) })
	}
	if err := s.injectFault(ctx, func() error { return s.kill(m) }); err != nil {
		return err
	}
	if err := s.wait(ctx, faultDuration); err != nil {
		return err
	}
	return s.restart(ctx, m)
}

// killMajority kills enough members to lose the quorum.
func killMajority(ctx context.Context, s *session, n int) error {
	leader, err := s.leader(ctx)
	if err != nil {
		return err
	}
	victims := s.others(leader)
	if n%2 == 0 { // Every other time, kill the leader too.
		victims = append([]*member{leader}, victims...)
	}
	victims = victims[:len(s.members)/2+1]
	if err := s.kill(victims...); err != nil {
		return err
	}
	if err := s.checkNoWrites(ctx, faultDuration, len(s.members)-len(victims), len(s.members)); err != nil {
		return err
	}
	return s.injectFault(ctx, func() error { return s.restart(ctx, victims...) })
}

// checkNoWrites waits for d, and checks that only serializable reads were answered meanwhile. The two member counts are
// used only in the failure message.
func (s *session) checkNoWrites(ctx context.Context, d time.Duration, running, total int) error {
	since := s.recorder.Now()
	if err := s.wait(ctx, d); err != nil {
		return err
	}
	for _, o := range s.recorder.AnsweredSince(since) {
		if !o.Serializable {
			s.Violation("%v, although only %d of %d members were running", o, running, total)
		}
	}
	return nil
}

func restartAll(ctx context.Context, s *session, _ int) error {
	if err := s.kill(s.members...); err != nil {
		return err
	}
	return s.injectFault(ctx, func() error { return s.restart(ctx, s.members...) })
}

// partition cuts members off from the other members. If n is odd, it also cuts them off from the clients.
func (s *session) partition(ctx context.Context, n int, members ...*member) error {
	var nodes []int
	for _, m := range members {
		nodes = append(nodes, m.node)
	}
	cut := s.split
	if n%2 == 1 {
		cut = s.isolate
	}
	if err := s.injectFault(ctx, func() error { return cut(nodes...) }); err != nil {
		return err
	}
	if err := s.wait(ctx, leaderLossDuration); err != nil {
		return err
	}
	return s.heal()
}

func partitionLeader(ctx context.Context, s *session, n int) error {
	m, err := s.leader(ctx)
	if err != nil {
		return err
	}
	return s.partition(ctx, n, m)
}

func partitionMinority(ctx context.Context, s *session, n int) error {
	leader, err := s.leader(ctx)
	if err != nil {
		return err
	}
	rest := s.others(leader)
	var minority []*member
	for i := range (len(s.members) - 1) / 2 {
		minority = append(minority, rest[(n+i)%len(rest)])
	}
	return s.partition(ctx, n, minority...)
}

// partitionOneWay drops packets in one direction only. n selects the direction: from the leader to all followers, from
// all followers to the leader, or from the leader to one follower.
func partitionOneWay(ctx context.Context, s *session, n int) error {
	leader, err := s.leader(ctx)
	if err != nil {
		return err
	}
	rest := s.others(leader)
	if err := s.injectFault(ctx, func() error {
		for _, m := range rest {
			from := leader.node
			to := m.node
			if n%3 == 1 {
				from, to = to, from
			}
			if err := s.cut(from, to); err != nil || n%3 == 2 {
				return err
			}
		}
		return nil
	}); err != nil {
		return err
	}
	if err := s.wait(ctx, leaderLossDuration); err != nil {
		return err
	}
	return s.heal()
}

// flap cuts off and reconnects the current leader at short, random intervals.
func flap(ctx context.Context, s *session, _ int) error {
	short := func() time.Duration { return time.Duration(30+s.random.IntN(500)) * time.Millisecond }
	cut := func() error {
		m, err := s.leader(ctx)
		if err != nil {
			return err
		}
		return s.split(m.node)
	}
	if err := s.injectFault(ctx, cut); err != nil {
		return err
	}
	for range 5 {
		if err := errors.Join(s.wait(ctx, short()), s.heal(), s.wait(ctx, short()), cut()); err != nil {
			return err
		}
	}
	return s.heal()
}

// suspendLeader pauses the leader with SIGSTOP. When the member resumes, requests are waiting for it, and it still
// believes that it is the leader.
func suspendLeader(ctx context.Context, s *session, _ int) error {
	m, err := s.leader(ctx)
	if err != nil {
		return err
	}
	if len(s.members) == 1 {
		if err := errors.Join(s.pause(m), s.wait(ctx, leaderLossDuration)); err != nil {
			return err
		}
		return s.injectFault(ctx, func() error { return s.resume(m) })
	}
	if err := s.injectFault(ctx, func() error { return s.pause(m) }); err != nil {
		return errors.Join(err, s.resume(m))
	}
	return errors.Join(s.wait(ctx, leaderLossDuration), s.resume(m))
}

// leaderOrFollower returns the leader if n is even, and a follower otherwise.
func (s *session) leaderOrFollower(ctx context.Context, n int) (*member, error) {
	if n%2 == 0 {
		return s.leader(ctx)
	}
	return s.follower(ctx, n/2)
}

// slowDisk limits a member's disk to a few writes a second. If devices cannot be throttled, it alternately
// freezes and thaws the disk.
func slowDisk(ctx context.Context, s *session, n int) error {
	m, err := s.leaderOrFollower(ctx, n)
	if err != nil {
		return err
	}
	if canThrottle() {
		if err := s.injectFault(ctx, func() error { return m.disk.throttle(slowWrites) }); err != nil {
			return err
		}
		return errors.Join(s.wait(ctx, 2*faultDuration), m.disk.throttle(0))
	}
	stopping, stop := context.WithCancel(ctx)
	stopped := make(chan error)
	go func() {
		var err error
		for err == nil && stopping.Err() == nil {
			err = errors.Join(m.disk.freeze(), s.wait(ctx, 80*time.Millisecond), m.disk.thaw(), s.wait(ctx, 20*time.Millisecond))
		}
		stopped <- err
	}()
	err = s.injectFault(ctx, func() error { return nil })
	err = errors.Join(err, s.wait(ctx, 2*faultDuration))
	stop()
	return errors.Join(err, <-stopped)
}

// hangDisk freezes a member's disk for a while.
func hangDisk(ctx context.Context, s *session, n int) error {
	m, err := s.leaderOrFollower(ctx, n)
	if err != nil {
		return err
	}
	if len(s.members) == 1 {
		if err := errors.Join(m.disk.freeze(), s.wait(ctx, leaderLossDuration)); err != nil {
			return err
		}
		return s.injectFault(ctx, m.disk.thaw)
	}
	if err := s.injectFault(ctx, m.disk.freeze); err != nil {
		return errors.Join(err, m.disk.thaw())
	}
	return errors.Join(s.wait(ctx, leaderLossDuration), m.disk.thaw())
}

// fullDisk fills a member's disk. The member may exit or continue. If it has exited, it is restarted when
// there is space again.
func fullDisk(ctx context.Context, s *session, n int) error {
	m, err := s.leaderOrFollower(ctx, n)
	if err != nil {
		return err
	}
	if len(s.members) == 1 {
		if err := s.fill(m); err != nil {
			return err
		}
		s.flood(ctx, m)
		return s.injectFault(ctx, func() error { return s.freeDisk(ctx, m) })
	}
	if err := s.injectFault(ctx, func() error { return s.fill(m) }); err != nil {
		return err
	}
	s.flood(ctx, m)
	return s.freeDisk(ctx, m)
}

// flood writes enough to exhaust any space that a member has preallocated.
func (s *session) flood(ctx context.Context, m *member) {
	c := &client{name: "flood", recorder: s.recorder, library: s.clusterClient}
	stone := strings.Repeat("stone ", floodBytes/6)
	for n := 0; n < valuesPerFlood && s.flooded < maxFloodValues && m.srv.IsRunning(); n++ {
		s.flooded++
		if o := c.do(ctx, checker.Request{Then: []checker.Step{{Verb: checker.Put, Key: numberedKey(prefixes[n%len(prefixes)], 0), Value: stone}}}); o.Outcome != checker.Answered {
			_ = s.wait(ctx, failurePause) // The next step notices if ctx is done.
		}
	}
}

// fill fills a member's disk.
func (s *session) fill(m *member) error {
	m.full.Store(true)
	return m.disk.fill()
}

// freeDisk frees the space on a member's disk, and restarts the member if it has exited.
func (s *session) freeDisk(ctx context.Context, m *member) error {
	if err := m.disk.empty(); err != nil {
		return err
	}
	if !m.up.Load() {
		return nil // The member is about to be stopped, or has not been started yet.
	}
	return s.ensureRunning(ctx, m)
}

// moveLeader transfers the leadership a few times. A transfer may fail if the leader has changed
// meanwhile.
func moveLeader(ctx context.Context, s *session, n int) error {
	var failed error
	for i := range 4 {
		leader, err := s.leader(ctx)
		if err != nil {
			return err
		}
		rest := s.others(leader)
		to := rest[(n+i)%len(rest)]
		err = s.injectFault(ctx, func() error { return s.transferLeadership(ctx, leader, to) })
		if errors.Is(err, errNotMoved) {
			failed = errors.Join(failed, err)
		} else if err != nil {
			return err
		}
		if err := s.wait(ctx, faultDuration/5); err != nil {
			return err
		}
	}
	if s.injectedFaults == 0 {
		return failed
	}
	return nil
}

var errNotMoved = errors.New("cannot transfer the leadership")

func (c *cluster) transferLeadership(ctx context.Context, from, to *member) error {
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	r, err := c.status(ctx, to)
	if err == nil {
		_, err = pb.NewMaintenanceClient(from.lib.ActiveConnection()).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: r.Header.MemberId})
	}
	if err != nil {
		return fmt.Errorf("%w from %s to %s: %w", errNotMoved, from.name, to.name, err)
	}
	return nil
}

// replaceMember replaces a member with a new one. Successive calls alternate between a follower and the leader.
func replaceMember(ctx context.Context, s *session, n int) error {
	m, err := s.leaderOrFollower(ctx, n+1)
	if err != nil {
		return err
	}
	measured := make(chan error, 1)
	removed := func() {
		since := s.recorder.Now()
		s.injectedFaults++
		go func() { measured <- s.measureRecovery(ctx, since) }()
	}
	if err := s.replace(ctx, m, removed); err != nil {
		return err
	}
	return <-measured
}
