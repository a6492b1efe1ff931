package member_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/member"
)

// addJoiner returns a stopped machine whose --join names the given ones.
func (c *machines) addJoiner(to ...*machine) *machine {
	addrs, err := ports.Free(1)
	require.NoError(c.t, err)
	cfg := c.all[0].cfg
	cfg.Name = fmt.Sprint("m", len(c.all))
	cfg.PeerURLs = []string{"http://" + addrs[0]}
	cfg.QuotaBytes = 0
	m := newMachine(c.t, cfg, addrs[0])
	m.setJoin(to...)
	c.all = append(c.all, m)
	return m
}

func (m *machine) setJoin(to ...*machine) {
	m.cfg.InitialCluster = member.FormatPeerURLs(m.cfg.Name, m.cfg.PeerURLs)
	m.cfg.JoinURLs = nil
	for _, other := range to {
		m.cfg.JoinURLs = append(m.cfg.JoinURLs, other.cfg.PeerURLs...)
	}
}

// retire removes a machine's member through another, and reports whether it was listed.
func (c *machines) retire(m, via *machine) (wasListed bool) {
	c.all = slices.DeleteFunc(c.all, func(other *machine) bool { return other == m })
	members, err := via.awaitReady().LinearizableMembers(c.t.Context())
	require.NoError(c.t, err)
	i := slices.IndexFunc(members, func(i member.Info) bool { return i.IsAt(m.cfg.PeerURLs) })
	if i >= 0 {
		via.onceHealthy(func(running *member.Member) error {
			_, err := running.MemberRemove(c.t.Context(), members[i].ID)
			return err
		})
	}
	return i >= 0
}

func (m *machine) requireStaysRetired() {
	m.t.Helper()
	m.kill()
	m.start()
	require.ErrorIs(m.t, m.awaitExit(), member.ErrRemoved)
}

func TestJoin(t *testing.T) { simulate(t, testJoin) }

func testJoin(t *testing.T) {
	c := newMachines(t, 1, nil)
	first := c.all[0]
	c.write(first, 8)
	first.stop()
	second := c.addJoiner()
	third := c.addJoiner()
	third.cfg.AutoRepair = false
	for _, m := range c.all {
		m.setJoin(c.all...)
	}
	for _, m := range c.all[1:] {
		m.start()
		m.awaitWaiting("no other member answers")
	}
	c.start(first)
	c.requireWhole()

	// The first member loses its data while nobody can tell it so.
	for _, m := range c.all {
		m.kill()
	}
	first.wipe()
	first.start()
	first.awaitWaiting("no other member answers")
	c.start(second, third)
	c.requireWhole()

	require.True(t, c.retire(second, first))
	require.ErrorIs(t, second.awaitExit(), member.ErrRemoved)
	second.requireStaysRetired()
	second.wipe()
	c.all = append(c.all, second)
	c.start(second)
	c.requireWhole()
}

// The flag stays for good, so it may name only members that have left.
func TestJoinURLsAreOutdated(t *testing.T) { simulate(t, testJoinURLsAreOutdated) }

func testJoinURLsAreOutdated(t *testing.T) {
	c := newMachines(t, 3, nil)
	first := c.all[0]
	c.write(first, 4)
	m := c.addJoiner(first)
	c.start(m)
	c.retire(first, m)
	first.kill()
	m.kill()
	m.wipe()
	c.start(m)
	c.requireWhole()
}

func TestRetiredWhileWaitingForRepair(t *testing.T) { simulate(t, testRetiredWhileWaitingForRepair) }

func testRetiredWhileWaitingForRepair(t *testing.T) {
	c := newMachines(t, 3, nil)
	m := c.all[0]
	m.kill()
	m.wipe()
	m.setJoin(c.all[1:]...)
	c.all[2].kill()
	m.start()
	m.awaitWaiting("waits for the other members")
	m.kill()
	c.start(c.all[2])
	require.True(t, c.retire(m, c.all[1]))
	m.requireStaysRetired()
}

func TestJoinWithMistakes(t *testing.T) { simulate(t, testJoinWithMistakes) }

func testJoinWithMistakes(t *testing.T) {
	var isOpen atomic.Bool
	c := newMachines(t, 1, func(cfg *member.Config) {
		cfg.CheckJoiner = func(*member.Member) error {
			if isOpen.Load() {
				return nil
			}
			return errors.New("it is closed")
		}
	})
	first := c.all[0]
	c.write(first, 1)
	foreign := newMachines(t, 1, func(cfg *member.Config) { cfg.ClusterToken = "foreign" })
	m := c.addJoiner(foreign.all[0])
	m.start()
	require.ErrorContains(t, m.awaitExit(), "has another --initial-cluster-token")
	try := func(want string) {
		m.kill()
		m.start()
		m.awaitWaiting(want)
		m.kill()
	}
	m.setJoin(first, foreign.all[0])
	try("belong to different clusters")
	m.setJoin(first)
	try("it is closed")
	isOpen.Store(true)
	m.cfg.Name = first.cfg.Name
	m.setJoin(first)
	try(`is named "m0" too`)
	require.Len(t, first.awaitReady().Members(), 1)

	m.cfg.Name = "m1"
	m.setJoin(first)
	c.start(m)
	c.requireWhole()
	foreign.requireWhole()

	// A member with data ignores the flag, but says that it leads elsewhere.
	stray := foreign.all[0]
	stray.kill()
	stray.setJoin(first)
	c.start(stray)
	stray.await("no concern", func() bool {
		return strings.Contains(fmt.Sprint(stray.ready().Concerns()), "belongs to another cluster")
	})
	foreign.requireWhole()
}

// The first member's flags give a second cluster the ID of the first.
func TestRetiredFounderBeginsAgain(t *testing.T) { simulate(t, testRetiredFounderBeginsAgain) }

func testRetiredFounderBeginsAgain(t *testing.T) {
	c := newMachines(t, 1, nil)
	founder := c.all[0]
	c.write(founder, 1)
	second := c.addJoiner(founder)
	c.start(second)
	m := c.addJoiner(founder, second)
	require.True(t, c.retire(founder, second))
	require.ErrorIs(t, founder.awaitExit(), member.ErrRemoved)
	founder.wipe()
	c.start(founder)

	m.start()
	m.awaitWaiting("belong to different clusters")
	m.kill()

	founder.stop()
	founder.setJoin(second)
	c.start(founder)
	founder.await("no concern", func() bool {
		return strings.Contains(fmt.Sprint(founder.ready().Concerns()), "belongs to another cluster")
	})
	founder.kill()
	c.start(m)
	c.requireWhole()
}

func TestJoinTakesQuota(t *testing.T) { simulate(t, testJoinTakesQuota) }

func testJoinTakesQuota(t *testing.T) {
	c := newMachines(t, 1, func(cfg *member.Config) { cfg.QuotaBytes = 8 << 30 })
	first := c.all[0]
	m := c.addJoiner(first)
	m.start()
	m.await("not open", func() bool { return m.running.Load() != nil })
	require.EqualValues(t, 8<<30, m.running.Load().QuotaBytes(t.Context()))
	requireQuota := func(want int64) {
		t.Helper()
		c.requireWhole()
		m.stop()
		c.start(m)
		require.Equal(t, want, m.awaitReady().QuotaBytes(t.Context()))
	}
	requireQuota(8 << 30)

	first.stop()
	first.cfg.QuotaBytes = 4 << 30
	c.start(first)
	requireQuota(4 << 30)
	c.retire(first, m)
	requireQuota(4 << 30)
	m.stop()
	m.cfg.QuotaBytes = 1 << 30
	c.start(m)
	requireQuota(1 << 30)
}

func TestQuotaIsRaisedWhileJoinerIsDown(t *testing.T) {
	simulate(t, testQuotaIsRaisedWhileJoinerIsDown)
}

func testQuotaIsRaisedWhileJoinerIsDown(t *testing.T) {
	c := newMachines(t, 2, func(cfg *member.Config) { cfg.QuotaBytes = 1 << 30 })
	founders := slices.Clone(c.all)
	m := c.addJoiner(founders...)
	c.start(m)
	c.requireWhole()
	m.stop()
	for _, founder := range founders {
		founder.stop()
		founder.cfg.QuotaBytes = 8 << 30
	}
	c.start(founders...)
	c.write(founders[0], 1)
	var quota atomic.Int64
	m.onOpen = func(running *member.Member) { quota.Store(running.QuotaBytes(t.Context())) }
	c.start(m)
	require.EqualValues(t, 8<<30, quota.Load())
}

// TestPowerCutAtEachStepOfJoin cuts the power of the joiner, or of the only other member, before each of its syncs. A joiner
// that is retired then must stay out.
func TestPowerCutAtEachStepOfJoin(t *testing.T) {
	t.Parallel()
	stride := 1
	if !*allCells {
		stride = 200 / scaleForShort(20)
	}
	for _, victim := range []string{"joiner", "retired", "leader"} {
		t.Run(victim, simulated(func(t *testing.T) {
			c := newMachines(t, 1, nil)
			first := c.all[0]
			cuts := 0
			for step, wasCut := 1+int(seeds.First()%uint64(stride)), true; wasCut; step += stride {
				c.write(first, 1)
				m := c.addJoiner(first)
				target := m
				if victim == "leader" {
					target = first
				}
				finish := target.cutPowerAt(step, func(op errorfs.Op) bool { return isSync(op) && m.ready() == nil })
				m.start()
				m.await("neither cut nor joined", func() bool {
					wasCut = finish()
					return wasCut || (m.ready() != nil && !target.isDead.Load())
				})
				if wasCut {
					cuts++
					if victim == "retired" && c.retireLearner(m, first) {
						m.requireStaysRetired()
						continue
					}
					target.start()
				}
				c.requireWhole()
				c.retire(m, first)
				m.kill()
			}
			require.Positive(t, cuts)
			t.Logf("%d power cuts", cuts)
		}))
	}
}

// retireLearner retires a dead member if it is a learner. A cluster of two voters would have no quorum for that.
func (c *machines) retireLearner(m, via *machine) bool {
	// Changes take turns, so a promotion that is under way ends before this one.
	running := via.awaitReady()
	members, err := running.MemberUpdate(c.t.Context(), running.Status().MemberID, via.cfg.PeerURLs)
	return err == nil && slices.ContainsFunc(members, func(i member.Info) bool { return i.IsLearner }) && c.retire(m, via)
}
