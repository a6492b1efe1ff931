package liveness

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// The silence of the leader counts from its last message, however the member comes to miss it.
func TestLeaderSilence(t *testing.T) {
	const tick = electionTimeout / 10
	for _, isKilled := range []bool{false, true} {
		simulate(t, fmt.Sprintf("killed=%t", isKilled), setup{size: 3}, func(c *cluster) {
			for _, m := range c.members {
				require.LessOrEqual(c.t, m.LeaderSilence(), 2*tick)
			}
			leader := c.leader()
			c.net.setCuts(isolate(c.all()...))
			if isKilled {
				c.net.kill(leader)
			}
			for elapsed := 5 * tick; elapsed <= 5*electionTimeout; elapsed += 5 * tick {
				pass(5 * tick)
				for i, m := range c.members {
					require.InDelta(c.t, elapsed, m.LeaderSilence(), float64(2*tick), "member %d", i)
				}
			}
			c.restart([]int{leader})
			c.requireServes(partitionBound, c.all()...)
			for _, m := range c.members {
				require.LessOrEqual(c.t, m.LeaderSilence(), 2*tick)
			}
		})
	}
}
