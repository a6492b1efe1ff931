package liveness

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// restartBound is less than a tick. It leaves time for one pause between two attempts to connect, and for the messages.
const restartBound = electionTimeout / 20

// timeToBeReady starts the given members, and returns the simulated time until all of them are ready.
func (c *cluster) timeToBeReady(members ...int) time.Duration {
	began := now()
	for _, i := range members {
		c.start(i)
	}
	for _, i := range members {
		<-c.members[i].Ready()
	}
	return now().Sub(began)
}

// A follower that returns waits for no tick, at whatever moment it starts, and causes no election.
func TestRestartedFollowerWaitsForNoTick(t *testing.T) {
	for _, s := range []setup{{size: 3}, {size: 3, spread: true}, {size: 5}} {
		simulate(t, "follower", s, func(c *cluster) {
			for round := range 4 {
				leader := c.leader()
				follower := c.all(leader)[0]
				c.stop(follower)
				if round%2 == 1 {
					c.requireServes(electionTimeout, leader) // The follower misses entries.
				}
				pass(electionTimeout + time.Duration(round)*electionTimeout/40)
				terms := c.terms()
				require.Less(c.t, c.timeToBeReady(follower), restartBound)
				require.Subset(c.t, terms, c.terms())
				require.Equal(c.t, leader, c.leader())
				pass(2 * electionTimeout)
			}
		})
	}
}

// Members that start together elect a leader as soon as they have vouched for each other.
func TestRestartedClusterWaitsForNoTick(t *testing.T) {
	for _, size := range []int{2, 3, 5} {
		simulate(t, fmt.Sprint("all", size), setup{size: size}, func(c *cluster) {
			for range 3 {
				all := c.all()
				for _, i := range all {
					c.stop(i)
				}
				require.Less(c.t, c.timeToBeReady(all...), restartBound)
				c.requireServes(deathBound, all...)
			}
		})
	}
}
