//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// fault is something that goes wrong with a cluster.
type fault struct {
	name string
	// least is the minimum number of members that the fault needs.
	least int
	// since names the event, such as "kill", from which the test measures the time until the next successful write. It
	// is "" if that time is not measured.
	since string
	// disks is set if each member needs its own disk.
	disks bool
	// calm is set if nothing fails: every request must be answered, and revisions have no gaps.
	calm bool
	// stages names the operations that the fault interrupts. It is empty if the fault strikes at any time. If it is not
	// empty, the members are configured to keep short raft logs.
	stages []string
	// spares is the number of extra places (see member) for members that the fault adds. These places are vacant at the
	// start, and occupied at the end of each round of the fault.
	spares int
	// outages is set if the fault kills members whose state on disk lacks membership changes.
	outages bool
	// long is set if the fault runs only with -duration.
	long bool
	// once injects the fault, lets it last for a while, and repairs it. n increases with each call, and selects a
	// variant of the fault.
	once func(ctx context.Context, s *session, n int) error
}

const (
	// lasting is how long most faults last.
	lasting = 1500 * time.Millisecond
	// deposed is how long a leader must be unreachable to lose its leadership.
	deposed = 2500 * time.Millisecond

	// floods is the maximum number of values that one call of flood writes, and floodBytes is the size of each value.
	// maxFloods limits the number of such values in a session, because the test keeps the history in memory.
	floods, maxFloods, floodBytes = 150, 1000, 250 << 10
)

// suite lists all faults, in the order in which the report shows them.
var suite = []fault{
	{name: "none", least: 1, calm: true, once: none},
	{name: "kill -9 leader", least: 1, since: "kill", once: killLeader},
	{name: "kill -9 follower", long: true, least: 3, since: "kill", once: killFollower},
	{name: "kill -9 majority", least: 3, since: "restart", once: killMajority},
	{name: "restart of all", least: 1, since: "restart", once: restartAll},
	{name: "partition leader", least: 3, since: "cut", once: partitionLeader},
	{name: "partition minority", long: true, least: 3, since: "cut", once: partitionMinority},
	{name: "asymmetric partition", least: 3, since: "cut", once: partitionOneWay},
	{name: "flapping partition", least: 3, since: "first cut", once: flap},
	{name: "SIGSTOP leader", least: 1, since: "SIGSTOP", once: stopLeader},
	{name: "slow disk", long: true, least: 1, since: "slow", disks: true, once: slowDisk},
	{name: "hanging disk", long: true, least: 1, since: "hang", disks: true, once: hangDisk},
	{name: "full disk", least: 1, since: "full", disks: true, once: fullDisk},
	{name: "leader moved", least: 3, since: "move", once: moveLeader},
	{name: "member replaced", least: 3, since: "removal", once: replaceMember},
	{name: "members added", long: true, least: 1, since: "majority", spares: 2, outages: true, once: addMembers},
	{name: "members lost", long: true, least: 3, since: "majority", outages: true, once: loseMembers},
	{name: "kill after a change of members", least: 3, since: "majority", spares: 2, outages: true, once: killAfterChange},
	{name: "in a restore", least: 3, since: "end", disks: true, once: inRestore, stages: []string{"restore"}},
	{name: "in a start or stop", least: 3, since: "end", disks: true, once: inStart, stages: []string{"start", "stop"}},
	{
		name: "in a change of members", least: 3, since: "end", disks: true, once: inChange,
		stages: []string{"update", "removal", "addition", "first restore", "promotion"},
	},
	{name: "in a compaction or copy", least: 3, since: "end", disks: true, once: inCopy, stages: []string{"compaction", "snapshot", "backup"}},
}

func none(ctx context.Context, s *session, _ int) error { return s.wait(ctx, lasting) }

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

// crash kills a member and restarts it. In a cluster of one member it restarts the member at once, because no write can
// succeed until then.
func (s *session) crash(ctx context.Context, m *member) error {
	if len(s.members) == 1 {
		return s.strike(ctx, func() error { return errors.Join(s.kill(m), s.restart(ctx, m)) })
	}
	if err := s.strike(ctx, func() error { return s.kill(m) }); err != nil {
		return err
	}
	if err := s.wait(ctx, lasting); err != nil {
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
	if err := s.noWrites(ctx, lasting, len(s.members)-len(victims), len(s.members)); err != nil {
		return err
	}
	return s.strike(ctx, func() error { return s.restart(ctx, victims...) })
}

// noWrites waits for d, and checks that no request except serializable reads is answered meanwhile. The parameters some
// (the number of running members) and all (the size of the cluster) appear only in the failure message.
func (s *session) noWrites(ctx context.Context, d time.Duration, some, all int) error {
	since := s.recorder.now()
	if err := s.wait(ctx, d); err != nil {
		return err
	}
	s.recorder.mu.Lock()
	defer s.recorder.mu.Unlock()
	for i := len(s.recorder.ops) - 1; i >= 0 && s.recorder.ops[i].call > since; i-- {
		if o := s.recorder.ops[i]; o.ret != 0 && o.outcome == answered && !o.serializable {
			s.Violation("%v, although only %d of %d members were running", o, some, all)
		}
	}
	return nil
}

func restartAll(ctx context.Context, s *session, _ int) error {
	if err := s.kill(s.members...); err != nil {
		return err
	}
	return s.strike(ctx, func() error { return s.restart(ctx, s.members...) })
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
	if err := s.strike(ctx, func() error { return cut(nodes...) }); err != nil {
		return err
	}
	if err := s.wait(ctx, deposed); err != nil {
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

// partitionOneWay drops packets in one direction only: from the leader to the others, from the others to
// the leader, or from the leader to one of them.
func partitionOneWay(ctx context.Context, s *session, n int) error {
	leader, err := s.leader(ctx)
	if err != nil {
		return err
	}
	rest := s.others(leader)
	if err := s.strike(ctx, func() error {
		for _, m := range rest {
			from, to := leader.node, m.node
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
	if err := s.wait(ctx, deposed); err != nil {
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
	if err := s.strike(ctx, cut); err != nil {
		return err
	}
	for range 5 {
		if err := errors.Join(s.wait(ctx, short()), s.heal(), s.wait(ctx, short()), cut()); err != nil {
			return err
		}
	}
	return s.heal()
}

// stopLeader pauses the leader with SIGSTOP. When the member resumes, it still believes that it leads, and has requests
// waiting for it.
func stopLeader(ctx context.Context, s *session, _ int) error {
	m, err := s.leader(ctx)
	if err != nil {
		return err
	}
	if len(s.members) == 1 {
		if err := errors.Join(s.pause(m), s.wait(ctx, deposed)); err != nil {
			return err
		}
		return s.strike(ctx, func() error { return s.resume(m) })
	}
	if err := s.strike(ctx, func() error { return s.pause(m) }); err != nil {
		return errors.Join(err, s.resume(m))
	}
	return errors.Join(s.wait(ctx, deposed), s.resume(m))
}

// someone returns the leader if n is even, and a follower otherwise.
func (s *session) someone(ctx context.Context, n int) (*member, error) {
	if n%2 == 0 {
		return s.leader(ctx)
	}
	return s.follower(ctx, n/2)
}

// slowDisk limits a member's disk to a few writes a second. If devices cannot be throttled, it alternately
// freezes and thaws the disk.
func slowDisk(ctx context.Context, s *session, n int) error {
	m, err := s.someone(ctx, n)
	if err != nil {
		return err
	}
	if canThrottle() {
		if err := s.strike(ctx, func() error { return m.disk.throttle(slowWrites) }); err != nil {
			return err
		}
		return errors.Join(s.wait(ctx, 2*lasting), m.disk.throttle(0))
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
	err = s.strike(ctx, func() error { return nil })
	err = errors.Join(err, s.wait(ctx, 2*lasting))
	stop()
	return errors.Join(err, <-stopped)
}

// hangDisk freezes a member's disk for a while.
func hangDisk(ctx context.Context, s *session, n int) error {
	m, err := s.someone(ctx, n)
	if err != nil {
		return err
	}
	if len(s.members) == 1 {
		if err := errors.Join(m.disk.freeze(), s.wait(ctx, deposed)); err != nil {
			return err
		}
		return s.strike(ctx, m.disk.thaw)
	}
	if err := s.strike(ctx, m.disk.freeze); err != nil {
		return errors.Join(err, m.disk.thaw())
	}
	return errors.Join(s.wait(ctx, deposed), m.disk.thaw())
}

// fullDisk fills a member's disk. The member may exit or continue. If it has exited, it is restarted when
// there is space again.
func fullDisk(ctx context.Context, s *session, n int) error {
	m, err := s.someone(ctx, n)
	if err != nil {
		return err
	}
	if len(s.members) == 1 {
		if err := s.fill(m); err != nil {
			return err
		}
		s.flood(ctx, m)
		return s.strike(ctx, func() error { return s.room(ctx, m) })
	}
	if err := s.strike(ctx, func() error { return s.fill(m) }); err != nil {
		return err
	}
	s.flood(ctx, m)
	return s.room(ctx, m)
}

// flood writes enough to exhaust any space that a member has preallocated.
func (s *session) flood(ctx context.Context, m *member) {
	c := &client{name: "flood", recorder: s.recorder, library: s.all}
	stone := strings.Repeat("stone ", floodBytes/6)
	for n := 0; n < floods && s.flooded < maxFloods && !m.ended(); n++ {
		s.flooded++
		if o := c.do(ctx, request{then: []step{{verb: put, key: numbered(prefixes[n%len(prefixes)], 0), value: stone}}}); o.outcome != answered {
			_ = s.wait(ctx, failurePause) // The next step notices if ctx is done.
		}
	}
}

// fill fills a member's disk.
func (s *session) fill(m *member) error {
	m.full.Store(true)
	return m.disk.fill()
}

// room frees the space on a member's disk, and restarts the member if it has exited.
func (s *session) room(ctx context.Context, m *member) error {
	if err := m.disk.empty(); err != nil {
		return err
	}
	if !m.up.Load() {
		return nil // The member is about to be stopped, or has not been started yet.
	}
	return s.ensure(ctx, m)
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
		err = s.strike(ctx, func() error { return s.move(ctx, leader, to) })
		if errors.Is(err, errNotMoved) {
			failed = errors.Join(failed, err)
		} else if err != nil {
			return err
		}
		if err := s.wait(ctx, lasting/5); err != nil {
			return err
		}
	}
	if s.struck == 0 {
		return failed
	}
	return nil
}

var errNotMoved = errors.New("cannot transfer the leadership")

// move transfers the leadership from one member to another.
func (s *session) move(ctx context.Context, from, to *member) error {
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	r, err := s.status(ctx, to)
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
	m, err := s.someone(ctx, n+1)
	if err != nil {
		return err
	}
	measured := make(chan error, 1)
	removed := func() {
		since := s.recorder.now()
		s.struck++
		go func() { measured <- s.nextWrite(ctx, since) }()
	}
	if err := s.replace(ctx, m, removed); err != nil {
		return err
	}
	return <-measured
}
