package member_test

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// pausableHost lets a test pause a member, by serving as its clock and listener. A paused member gets no ticks, and
// reads nothing from the connections that it has accepted. Pings are disabled, so these connections do not time out.
type pausableHost struct {
	clock.Real
	net.Listener
	tick     time.Duration
	accepted atomic.Int64
	// resumed is closed at the end of the last pause.
	resumed atomic.Pointer[chan struct{}]
	tickers sync.Map
}

func (h *pausableHost) NewTicker(d time.Duration) clock.Ticker {
	if d != h.tick {
		return h.Real.NewTicker(time.Hour)
	}
	ticker := h.Real.NewTicker(d)
	h.tickers.Store(ticker, true)
	return ticker
}

func (h *pausableHost) Accept() (net.Conn, error) {
	c, err := h.Listener.Accept()
	h.accepted.Add(1)
	return hostConn{c, h}, err
}

// pause pauses the member until resume is called or the test ends.
func (h *pausableHost) pause(t *testing.T) (resume func()) {
	t.Helper()
	tickEvery := func(d time.Duration) {
		for ticker := range h.tickers.Range {
			ticker.(clock.Ticker).Reset(d)
		}
	}
	resumed := make(chan struct{})
	h.resumed.Store(&resumed)
	tickEvery(time.Hour)
	resume = sync.OnceFunc(func() {
		tickEvery(h.tick)
		close(resumed)
	})
	t.Cleanup(resume)
	return resume
}

func (h *pausableHost) awaitResume() {
	if resumed := h.resumed.Load(); resumed != nil {
		<-*resumed
	}
}

type hostConn struct {
	net.Conn
	host *pausableHost
}

func (c hostConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.host.awaitResume()
	return n, err
}

// Close blocks while the host is paused. Otherwise gRPC's keepalive, which ignores the member's clock, could close the
// connection of a paused member.
func (c hostConn) Close() error {
	c.host.awaitResume()
	return c.Conn.Close()
}

// newPausableCluster starts a cluster of three members that can be paused. setTimeouts should set a long election
// timeout.
func newPausableCluster(t *testing.T, setTimeouts func(*member.Config)) (*cluster, map[string]*pausableHost) {
	t.Helper()
	hosts := map[string]*pausableHost{}
	c := newCluster(t, 3, func(cfg *member.Config) {
		setTimeouts(cfg)
		h := &pausableHost{Listener: cfg.PeerListeners[0], tick: cfg.TickInterval}
		cfg.PeerListeners = []net.Listener{h}
		cfg.Clock = h
		hosts[cfg.Name] = h
	})
	for _, n := range c.nodes {
		if n.log.count("cannot connect to a member") > 0 {
			t.Fatal("a dial has timed out, and a pause does not stop a callback")
		}
	}
	return c, hosts
}

func (c *cluster) except(n *node) []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(other *node) bool { return other == n })
}

// A stopping leader hands over to the healthy follower, even if it asks a frozen follower first.
func TestHandOverWithFrozenFollower(t *testing.T) { simulate(t, testHandOverWithFrozenFollower) }

func testHandOverWithFrozenFollower(t *testing.T) {
	// Use a long election timeout, so that the handover cannot succeed by waiting for the frozen follower to time out.
	c, hosts := newPausableCluster(t, func(cfg *member.Config) { cfg.ElectionTicks = 200 })
	leader := c.leader()
	leader.awaitPublished()
	// The leader ranks its possible successors by how much of the log they have. To get a stable ranking, wait for the
	// cluster's last startup write, which raises the format level.
	c.eventually(func() bool { return leader.Formats() == group.NewestFormats }, "the format level is not raised")
	frozen := c.except(leader)[0]
	healthy := c.except(leader)[1]
	c.eventually(func() bool {
		applied := leader.Groups()[0].Applied
		return frozen.Groups()[0].Applied == applied && healthy.Groups()[0].Applied == applied
	}, "a follower lags")
	c.requireSameData()
	if leader.SuccessorCandidates(t.Context())[0] != frozen.id() {
		frozen, healthy = healthy, frozen
	}
	term := healthy.Term()
	hosts[frozen.name].pause(t)
	require.Equal(t, []uint64{frozen.id(), healthy.id()}, leader.SuccessorCandidates(t.Context()))
	leader.close()
	require.Greater(t, healthy.Term(), term, "no election took place")
}

// TestVanishedLeader: requests wait for the next leader. They do not wait until the connection to the old leader
// times out.
func TestVanishedLeader(t *testing.T) { simulate(t, testVanishedLeader) }

func testVanishedLeader(t *testing.T) {
	c, hosts := newPausableCluster(t, withStableLeader)
	leader := c.leader()
	asker := c.except(leader)[0]
	id := leader.id()
	put := func(key string) error {
		_, err := asker.Do(member.WithoutTimeout(t.Context()), &evaluate.Put{Key: []byte(key), Value: []byte("v")}, evaluate.TableVersion{})
		return err
	}
	require.NoError(t, put("before"))
	resume := hosts[leader.name].pause(t)
	sent := make(chan error, 1)
	read := make(chan error, 1)
	go func() { sent <- put("sent") }()
	go func() {
		_, err := asker.LinearizableMembers(member.WithoutTimeout(t.Context()))
		read <- err
	}()
	c.eventually(func() bool { return asker.IsSilent(id) }, "the paused leader does not count as silent")
	require.NoError(t, put("kept"), "a write does not go to a silent leader")
	require.NoError(t, <-read)
	err := <-sent
	if err == nil {
		t.Fatal("the leader was overdue before the first write")
	}
	require.ErrorIs(t, err, group.ErrLeaderChanged)
	require.Zero(t, asker.log.count("the connection to a member broke"))

	resume()
	require.Equal(t, "v", leader.get("kept"))
	require.Empty(t, leader.get("sent"))
}

// TestStopTransfersAllLeaderships checks that a member hands over the leadership of all its groups before it
// stops.
func TestStopTransfersAllLeaderships(t *testing.T) {
	t.Parallel()
	for name, spread := range map[string]bool{"together": false, "spread": true} {
		t.Run(name, simulated(func(t *testing.T) {
			c := newCluster(t, 3, func(cfg *member.Config) {
				withStableLeader(cfg)
				cfg.SpreadLeaders = spread
			})
			n := c.leader()
			if spread {
				n = c.except(n)[0]
			}
			id := n.id()
			stopped := n.Member
			c.eventually(n.LeadersArePlaced, "the leads do not settle")
			timeout := clock.Real{}.After(3 * time.Second) // the election timeout that withStableLeader sets
			n.close()
			select {
			case <-timeout:
				t.Fatal("the member may have given up")
			default:
			}
			require.NotContains(t, stopped.GroupLeaders(), id)
		}))
	}
}

// A membership change whose caller has given up does not happen later.
func TestAbandonedMembershipChangeIsNotApplied(t *testing.T) {
	simulate(t, testAbandonedMembershipChangeIsNotApplied)
}

func testAbandonedMembershipChangeIsNotApplied(t *testing.T) {
	c, hosts := newPausableCluster(t, withStableLeader)
	leader := c.leader()
	add := func(within time.Duration) {
		ctx, cancel := context.WithTimeout(t.Context(), within)
		defer cancel()
		_, _, err := leader.MemberAdd(ctx, []string{"unix://nowhere:1"}, true)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	}
	unchanged := func() {
		leader.put("core", "behind the change, if that was logged")
		members, err := leader.LinearizableMembers(t.Context())
		require.NoError(t, err)
		require.Len(t, members, 3)
	}
	add(0)
	unchanged()

	others := c.except(leader)
	first := hosts[others[0].name].pause(t)
	second := hosts[others[1].name].pause(t)
	add(100 * time.Millisecond)
	first()
	second()
	unchanged()
}

// TestUncommittedMembershipChangeTimesOut checks that a membership change times out if the followers answer heartbeats
// but cannot write their logs.
func TestUncommittedMembershipChangeTimesOut(t *testing.T) {
	c, disks := newHangingLogCluster(t, func(*member.Config) {})
	leader := c.leader()
	for _, n := range c.except(leader) {
		disks[n.name].on.Store(true)
		t.Cleanup(func() { close(disks[n.name].release) })
	}
	_, _, err := leader.MemberAdd(t.Context(), []string{"unix://nowhere:1"}, true)
	require.ErrorIs(t, err, group.ErrTimeout)
}

// TestLeaderTransferToSilentMemberFails checks that a leadership transfer to a silent member is refused. The silent
// member must not keep the leader from stopping.
func TestLeaderTransferToSilentMemberFails(t *testing.T) {
	simulate(t, testLeaderTransferToSilentMemberFails)
}

func testLeaderTransferToSilentMemberFails(t *testing.T) {
	c, hosts := newPausableCluster(t, withStableLeader)
	leader := c.leader()
	others := c.except(leader)
	hosts[others[0].name].pause(t)
	require.ErrorIs(t, leader.MoveLeader(t.Context(), others[0].id()), member.ErrUnhealthy)
	leader.put("k", "v")
	leader.close()
}

func TestMoveLeaderRefusesLeavingMember(t *testing.T) {
	simulate(t, testMoveLeaderRefusesLeavingMember)
}

func testMoveLeaderRefusesLeavingMember(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	leader := c.leader()
	leaving := c.except(leader)[0]
	leaving.put("k", "v") // Connect the member to the leader by forwarding a put.
	require.NoError(t, leader.NoteLeaving(t.Context(), leaving.id()))
	require.ErrorIs(t, leader.MoveLeader(t.Context(), leaving.id()), member.ErrUnhealthy)
}

// TestClusterMismatchIsLoggedOnce runs a member of another cluster at a member's address. Both sides keep reconnecting,
// but each logs the refusal only once.
func TestClusterMismatchIsLoggedOnce(t *testing.T) { simulate(t, testClusterMismatchIsLoggedOnce) }

func testClusterMismatchIsLoggedOnce(t *testing.T) {
	c, hosts := newPausableCluster(t, withStableLeader)
	leader := c.leader()
	stranger := c.except(leader)[0]
	// Wait until the members have published their client URLs, which marks them as having run. The stranger checks for
	// this mark when it restarts with an empty directory. Without the mark, it would conclude that it was just added to
	// the old cluster, and would refuse to start a different cluster.
	for _, n := range c.nodes {
		n.awaitPublished()
	}
	stranger.close()
	onHost := c.configure
	c.configure = func(cfg *member.Config) {
		onHost(cfg)
		cfg.Dir = "other"
		cfg.ClusterToken = "other"
	}
	require.NoError(t, stranger.open())
	for _, h := range []*pausableHost{hosts[leader.name], hosts[stranger.name]} {
		want := h.accepted.Load() + 5
		c.eventually(func() bool { return h.accepted.Load() >= want }, "no more attempts to connect")
	}
	for _, n := range []*node{leader, stranger} {
		require.Equal(t, 1, n.log.count("refused a connection from a member"), n.name)
	}
}

// TestStalledLeaderIsReplaced checks that a leader is replaced if its disk hangs while it still sends heartbeats.
func TestStalledLeaderIsReplaced(t *testing.T) {
	c, disks := newHangingLogCluster(t, withStableLeader)
	leader := c.leader()
	other := c.except(leader)[0]
	disk := disks[leader.name]
	disk.on.Store(true)
	defer close(disk.release)
	other.put("k", "v")
	c.eventually(func() bool {
		return leader.log.count("a write to the raft log has stalled; transferring leadership") > 0
	}, "the leader did not start a transfer")
	for _, key := range groupKeys {
		other.put(key, "v")
	}
}

// TestJoinUnresponsiveClusterFails checks that a joining member gives up if no member of the cluster responds.
func TestJoinUnresponsiveClusterFails(t *testing.T) { simulate(t, testJoinUnresponsiveClusterFails) }

func testJoinUnresponsiveClusterFails(t *testing.T) {
	c, hosts := newPausableCluster(t, withStableLeader)
	for _, h := range hosts {
		h.pause(t)
	}
	c.add(true).requireOpenFails("not sent")
}

// TestSnapshotToUndialableMember sends snapshots to a member that the leader can't dial.
func TestSnapshotToUndialableMember(t *testing.T) { simulate(t, testSnapshotToUndialableMember) }

func testSnapshotToUndialableMember(t *testing.T) {
	c := newCluster(t, 1, nil)
	for _, key := range groupKeys {
		c.nodes[0].put(key, "v")
	}
	added := c.add(true)
	added.url = "unix://nowhere:1"
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	c.open(added)
	c.requireSameData()
	require.Positive(t, added.log.count("receiving a snapshot"))
}
