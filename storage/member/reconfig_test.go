package member_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// steppedClock is a clock that moves only when the test advances it. Its timers are real.
type steppedClock struct {
	clock.Real
	elapsedNanos *atomic.Int64
}

func (c steppedClock) Now() time.Time                  { return time.Unix(1e9, c.elapsedNanos.Load()) }
func (c steppedClock) Since(t time.Time) time.Duration { return c.Now().Sub(t) }

// TestAddWhileOneIsDown checks etcd 3.7's rule for adding a member: the healthy voters must form a quorum of the
// enlarged cluster. A voter is healthy once it has been connected for five seconds. A cluster of one is exempt.
func TestAddWhileOneIsDown(t *testing.T) { simulate(t, testAddWhileOneIsDown) }

func testAddWhileOneIsDown(t *testing.T) {
	for _, size := range []int{1, 3, 4} {
		clk := steppedClock{elapsedNanos: new(atomic.Int64)}
		c := newCluster(t, size, func(cfg *member.Config) {
			withStableLeader(cfg)
			cfg.LaxReconfig = false
			cfg.Clock = clk
			cfg.MaxLearners = 3
		})
		leader := c.leader()
		add := func() error {
			_, _, err := leader.MemberAdd(t.Context(), []string{c.add(true).url}, true)
			return err
		}
		if size == 1 {
			require.NoError(t, add())
			continue
		}
		require.ErrorIs(t, add(), member.ErrUnhealthy)
		clk.elapsedNanos.Add(int64(time.Minute))
		require.NoError(t, add())

		down := c.nodes[0]
		if down == leader {
			down = c.nodes[1]
		}
		id := down.id()
		down.close()
		c.eventually(func() bool { return !leader.IsConnected(id) }, "the leader did not notice the stopped member")
		leader.do(&evaluate.Put{Key: []byte("k")})
		if size == 3 {
			require.ErrorIs(t, add(), member.ErrUnhealthy)
		} else {
			require.NoError(t, add())
		}
	}
}

// TestAddThatLosesTheQuorum adds a member without the strict checks, and so loses the quorum. As in etcd, the leader
// must answer at once, so that the operator can start the new member. A leader that waited for a quorum would step down
// and never answer.
func TestAddThatLosesTheQuorum(t *testing.T) { simulate(t, testAddThatLosesTheQuorum) }

func testAddThatLosesTheQuorum(t *testing.T) {
	// The election timeout is 12 s. A longer timeout could make the test give up before the first election
	// finishes. A shorter one could make a leader without a quorum step down before it answers.
	c := newCluster(t, 3, func(cfg *member.Config) { cfg.ElectionTicks = 400 })
	leader := c.leader()
	down := c.nodes[0]
	if down == leader {
		down = c.nodes[1]
	}
	id := down.id()
	down.close()
	c.eventually(func() bool { return !leader.IsConnected(id) }, "the leader did not notice the stopped member")
	n := c.add(true)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	_, members, err := leader.MemberAdd(ctx, []string{n.url}, false)
	require.NoError(t, err)
	require.Len(t, members, 4)
}

// fixedClock is a clock that always shows the same time.
type fixedClock struct {
	clock.Real
	at time.Time
}

func (c fixedClock) Now() time.Time { return c.at }

// TestReaddRemovedMember adds a member, removes it, and adds it again while the clocks stand still.
func TestReaddRemovedMember(t *testing.T) { simulate(t, testReaddRemovedMember) }

func testReaddRemovedMember(t *testing.T) {
	at := clock.Real{}.Now()
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.Clock = fixedClock{at: at} })
	url := []string{c.add(true).url}
	seen := map[uint64]bool{}
	for range 3 {
		info, _, err := c.nodes[0].MemberAdd(t.Context(), url, true)
		require.NoError(t, err)
		require.False(t, seen[info.ID])
		seen[info.ID] = true
		_, err = c.nodes[0].MemberRemove(t.Context(), info.ID)
		require.NoError(t, err)
	}
}

// A member was down while another joined and became the leader. It must catch up, although it has no address for that
// leader.
func TestUnknownLeader(t *testing.T) { simulate(t, testUnknownLeader) }

func testUnknownLeader(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	away := c.except(c.leader())[0]
	away.close()
	added := c.add(true)
	_, _, err := c.leader().MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	c.open(added)
	_, err = c.leader().MemberPromote(t.Context(), added.id())
	require.NoError(t, err)
	c.eventually(func() bool { return c.leader().MoveLeader(t.Context(), added.id()) == nil }, "the leadership does not move")
	added.put("k", "v")

	c.open(away)
	require.Equal(t, "v", away.get("k"))
	require.Len(t, away.Members(), 4)
}
