package liveness

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// lagInEvents leaves a follower current in core, and ten seconds behind in events, in fewer than MaxLeadLag entries.
func (c *cluster) lagInEvents(follower int) {
	c.disks[follower].tariff.Store(&tariff{perSync: time.Millisecond, bytesPerSecond: 5e6})
	leader := c.members[c.leader()]
	for range group.MaxLeadLag / 2 {
		_, err := c.put(leader, events, 100_000)
		require.NoError(c.t, err)
	}
	pass(electionTimeout)
}

// entriesBehind returns by how many entries, in all groups, the member i trails the member j.
func (c *cluster) entriesBehind(i, j int) (n int) {
	for k, g := range c.members[j].Groups() {
		n += int(g.Applied - c.members[i].Groups()[k].Applied)
	}
	return n
}

// withLittleMemory makes a backlog come in small parts, so that the laggard's log writes do not give it away.
func withLittleMemory(cfg *member.Config) {
	cfg.MemTableBytes = smallMemTableBytes
	cfg.MemoryBytes = 64 << 20
}

// hangFlush stalls a flush of the leader, and waits until that is a reason to give way.
func (c *cluster) hangFlush(leader int) {
	c.disks[leader].tableBytesPerSecond.Store(hungTables)
	for range 6 {
		_, err := c.put(c.members[leader], events, smallMemTableBytes/4)
		require.NoError(c.t, err)
	}
	pass(4 * electionTimeout)
}

// A successor that had to catch up first would hold up the writes of all groups.
func TestSuccessorHasNoBacklog(t *testing.T) {
	for name, depose := range map[string]func(c *cluster, leader int){
		"stop": func(c *cluster, leader int) {
			began := now()
			c.stop(leader)
			require.Less(c.t, now().Sub(began), electionTimeout)
		},
		"hung-flush": (*cluster).hangFlush,
	} {
		simulate(t, name, setup{size: 5, prepare: withLittleMemory}, func(c *cluster) {
			old := c.leader()
			// The lowest ID wins among equals.
			laggard := slices.MinFunc(c.all(old), func(a, b int) int {
				return cmp.Compare(c.members[a].Status().MemberID, c.members[b].Status().MemberID)
			})
			others := c.all(old, laggard)
			c.lagInEvents(laggard)
			depose(c, old)
			c.requireServes(electionTimeout, others...)
			require.Contains(c.t, others, c.leader())
			require.Greater(c.t, c.entriesBehind(laggard, c.leader()), 100, "the laggard has caught up")
		})
	}
}

// The other two members could serve nothing before the laggard has caught up. The leader still serves small writes.
func TestHungFlushWaitsForBacklogOfQuorum(t *testing.T) {
	simulate(t, "events", setup{size: 3, prepare: withLittleMemory}, func(c *cluster) {
		old := c.leader()
		others := c.all(old)
		c.lagInEvents(others[0])
		c.hangFlush(old)
		require.Greater(c.t, c.entriesBehind(others[0], old), 100, "the laggard has caught up")
		require.Equal(c.t, old, c.leader())
		c.requireServes(electionTimeout, others[1])
		pass(10 * electionTimeout)
		require.Contains(c.t, others, c.leader())
	})
}
