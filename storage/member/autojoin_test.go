package member_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/member"
)

func withAutoJoin(cfg *member.Config) { cfg.AutoJoin = true }

// addJoiners returns stopped machines that the cluster does not list.
func (c *machines) addJoiners(count int) []*machine {
	addrs, err := ports.Free(count)
	require.NoError(c.t, err)
	cfg := c.all[0].cfg
	before := len(c.all)
	cfg.Join = true
	cfg.AutoJoin = true
	for i, addr := range addrs {
		cfg.InitialCluster += fmt.Sprintf(",m%d=http://%s", before+i, addr)
	}
	for i, addr := range addrs {
		cfg.Name = fmt.Sprint("m", before+i)
		cfg.PeerURLs = []string{"http://" + addr}
		c.all = append(c.all, newMachine(c.t, cfg, addr))
	}
	return c.all[before:]
}

// The joiners are a majority of their --initial-cluster, and must still wait for the member that has the data.
func TestAutoJoin(t *testing.T) { simulate(t, testAutoJoin) }

func testAutoJoin(t *testing.T) {
	c := newMachines(t, 1, nil)
	first := c.all[0]
	c.write(first, 8)
	first.stop()
	joiners := c.addJoiners(2)
	for _, m := range joiners {
		m.start()
		m.awaitWaiting("no other member answers")
	}
	c.start(first)
	joiners[0].awaitWaiting("etcdctl member add") // The leader lacks the flag.
	first.stop()
	first.cfg.AutoJoin = true
	c.start(first)
	c.requireWhole()
	for _, m := range joiners {
		require.NotContains(t, readTree(m.disk.Load(), "data/member/REPAIR")["data/member/REPAIR"], "repairs", "a join must raise no alert")
	}

	removed := joiners[1]
	first.onceHealthy(func(m *member.Member) error {
		_, err := m.MemberRemove(t.Context(), removed.awaitReady().Status().MemberID)
		return err
	})
	require.ErrorIs(t, removed.awaitExit(), member.ErrRemoved)
	removed.kill()
	removed.start()
	require.ErrorIs(t, removed.awaitExit(), member.ErrRemoved, "a removed member must not return with its data")
}

// An initial member may first start when its flags already forbid founding.
func TestAutoJoinOfLateFounder(t *testing.T) { simulate(t, testAutoJoinOfLateFounder) }

func testAutoJoinOfLateFounder(t *testing.T) {
	c := newMachines(t, 1, withAutoJoin)
	first := c.all[0]
	first.kill()
	first.wipe()
	others := c.addJoiners(2)
	first.cfg.InitialCluster = others[0].cfg.InitialCluster
	others[0].cfg.Join = false
	c.start(first, others[0])
	c.write(first, 8)
	c.start(others[1])
	c.requireWhole()
}

// With the state "new", two added pods would be a majority of a second cluster.
func TestAutoJoinFoundsNothingBesideRunningCluster(t *testing.T) {
	simulate(t, testAutoJoinFoundsNothingBesideRunningCluster)
}

func testAutoJoinFoundsNothingBesideRunningCluster(t *testing.T) {
	c := newMachines(t, 1, withAutoJoin)
	c.write(c.all[0], 1)
	added := c.addJoiners(2)[0]
	added.cfg.Join = false
	added.start()
	require.ErrorContains(t, added.awaitExit(), "a peer belongs to the running cluster")
}
