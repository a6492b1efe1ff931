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

// A successor that had to catch up first would hold up the writes of all groups.
func TestSuccessorHasNoBacklog(t *testing.T) {
	s := setup{size: 5, prepare: func(cfg *member.Config) {
		cfg.MemTableBytes = smallMemTableBytes
		// The backlog then comes in small parts, so the laggard's writes do not give it away.
		cfg.MemoryBytes = 64 << 20
	}}
	for name, depose := range map[string]func(c *cluster, leader int){
		"stop": func(c *cluster, leader int) {
			began := now()
			c.stop(leader)
			require.Less(c.t, now().Sub(began), electionTimeout)
		},
		"hung-flush": func(c *cluster, leader int) {
			c.disks[leader].tableBytesPerSecond.Store(hungTables)
			for range 6 {
				_, err := c.put(c.members[leader], events, smallMemTableBytes/4)
				require.NoError(c.t, err)
			}
			pass(4 * electionTimeout)
		},
	} {
		simulate(t, name, s, func(c *cluster) {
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
