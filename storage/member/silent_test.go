package member_test

import (
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/member"
)

// silentHost is a listener that simulates a host that vanishes from the network. Once the listener is closed,
// new connections are neither refused nor answered.
type silentHost struct {
	net.Listener
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newSilentHost(l net.Listener) *silentHost {
	s := &silentHost{Listener: l, conns: make(chan net.Conn), closed: make(chan struct{})}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			select {
			case s.conns <- c:
			case <-s.closed: // Keep the connection open without answering.
			}
		}
	}()
	return s
}

func (s *silentHost) Accept() (net.Conn, error) {
	select {
	case c := <-s.conns:
		return c, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *silentHost) Close() error {
	s.once.Do(func() { close(s.closed) })
	return nil
}

// A vanished host neither answers nor refuses connections. The quorum checks of membership changes must not count
// it as connected.
func TestVanishedHostIsNotConnected(t *testing.T) {
	t.Parallel()
	t.Run("same leader", simulated(func(t *testing.T) { testVanishedHost(t, false) }))
	t.Run("new leader that has never heard from it", simulated(func(t *testing.T) { testVanishedHost(t, true) }))
}

func testVanishedHost(t *testing.T, moveLeader bool) {
	t.Helper()
	clk := steppedClock{elapsedNanos: new(atomic.Int64)}
	c := newCluster(t, 3, func(cfg *member.Config) {
		l := cfg.PeerListeners[0]
		t.Cleanup(func() { _ = l.Close() })
		cfg.PeerListeners = []net.Listener{newSilentHost(l)}
		withStableLeader(cfg)
		cfg.LaxReconfig = false
		cfg.Clock = clk
		cfg.MaxLearners = 3
	})
	leader := c.leader()
	others := c.except(leader)
	gone := others[0]
	alive := others[1]
	id := gone.id()
	c.eventually(func() bool { return alive.IsConnected(id) && alive.IsConnected(leader.id()) }, "the members do not connect")
	clk.elapsedNanos.Add(int64(time.Minute)) // Now all members have been connected for longer than healthInterval.
	gone.close()
	if moveLeader {
		alive.ForgetMessagesFrom(id)
		c.eventually(func() bool { return leader.MoveLeader(t.Context(), alive.id()) == nil }, "the leadership does not move")
		leader, alive = alive, leader
	}
	c.eventually(func() bool { return leader.IsSilent(id) }, "the stopped member does not count as silent")
	require.True(t, leader.IsConnected(id), "the host has refused a connection")

	_, err := leader.MemberRemove(t.Context(), alive.id())
	require.ErrorIs(t, err, member.ErrUnhealthy)
	_, _, err = leader.MemberAdd(t.Context(), []string{"http://127.0.0.1:1"}, false)
	require.ErrorIs(t, err, member.ErrUnhealthy)
	_, err = leader.MemberRemove(t.Context(), id)
	require.NoError(t, err)
	leader.put("k", "v")
}

// A learner whose host has vanished must not be promoted, because the cluster would lose its quorum.
func TestVanishedLearner(t *testing.T) { simulate(t, testVanishedLearner) }

func testVanishedLearner(t *testing.T) {
	c := newCluster(t, 1, func(cfg *member.Config) {
		l := cfg.PeerListeners[0]
		t.Cleanup(func() { _ = l.Close() })
		cfg.PeerListeners = []net.Listener{newSilentHost(l)}
	})
	leader := c.nodes[0]
	learner := c.add(true)
	info, _, err := leader.MemberAdd(t.Context(), []string{learner.url}, true)
	require.NoError(t, err)
	c.open(learner)
	learner.close()
	c.eventually(func() bool { return leader.IsSilent(info.ID) }, "the stopped learner does not count as silent")
	require.True(t, leader.IsConnected(info.ID), "the host has refused a connection")
	_, err = leader.MemberPromote(t.Context(), info.ID)
	require.ErrorIs(t, err, member.ErrLearnerNotReady)
}

// A leader without a majority steps down, and does not tell its learners. They must notice its silence.
func TestLearnerIsCutOff(t *testing.T) { simulate(t, testLearnerIsCutOff) }

func testLearnerIsCutOff(t *testing.T) {
	c := newCluster(t, 2, func(cfg *member.Config) {
		withStableLeader(cfg)
		cfg.LaxReconfig = true
	})
	leader := c.leader()
	follower := c.except(leader)[0]
	learner := c.add(true)
	_, _, err := leader.MemberAdd(t.Context(), []string{learner.url}, true)
	require.NoError(t, err)
	c.open(learner)
	c.eventually(func() bool { return !leader.IsCutOff() && !learner.IsCutOff() }, "a healthy member counts as cut off")
	follower.close()
	c.eventually(func() bool { return leader.IsCutOff() && learner.IsCutOff() }, "a member does not count as cut off")
	require.Equal(t, leader.id(), learner.Leader())
	require.True(t, learner.IsConnected(leader.id()))
}

// TestJoinResumesWithoutInitialCluster: a member joins, and stops before it has received any state. After a restart it
// must find the other members although its flags no longer name them.
func TestJoinResumesWithoutInitialCluster(t *testing.T) {
	simulate(t, testJoinResumesWithoutInitialCluster)
}

func testJoinResumesWithoutInitialCluster(t *testing.T) {
	joined := false
	c := newCluster(t, 1, func(cfg *member.Config) {
		if joined {
			cfg.Join = false
			cfg.InitialCluster = cfg.Name + "=" + cfg.PeerURLs[0]
		}
	})
	added := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	require.NoError(t, member.Bind(t.Context(), added.config()))
	joined = true
	c.open(added)
}

// With --discovery-srv, the initial cluster lists a member under its host name, which may differ from its --name.
func TestJoinWithDifferentDiscoveryName(t *testing.T) {
	simulate(t, testJoinWithDifferentDiscoveryName)
}

func testJoinWithDifferentDiscoveryName(t *testing.T) {
	joins := false
	c := newCluster(t, 1, func(cfg *member.Config) {
		if joins && cfg.Name == "b" {
			cfg.Name = "infra-b"
			cfg.InitialName = "b"
		}
	})
	added := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	joins = true
	require.NoError(t, added.open())
	added.awaitReady()
}
