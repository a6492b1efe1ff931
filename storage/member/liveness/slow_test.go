package liveness

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	slowSync = 1200 * time.Millisecond
	// slowBound is the time within which a cluster with slow disks elects all its leaders, and serves again.
	slowBound = 80 * electionTimeout
)

func (c *cluster) slowDown(sync time.Duration, members ...int) {
	for _, i := range members {
		c.disks[i].setSync(sync)
	}
}

// If every quorum has a slow disk, no other leader would do better.
func TestSlowDisksCauseNoElection(t *testing.T) {
	for _, spread := range []bool{false, true} {
		for fast := range 2 {
			simulate(t, fmt.Sprintf("fast=%d", fast), setup{size: 3, spread: spread}, func(c *cluster) {
				terms := c.terms()
				began := now()
				c.slowDown(slowSync, c.all(c.all(c.leader())[:fast]...)...)
				for range 4 {
					c.requireServes(5*slowSync, c.all()...)
				}
				require.Greater(c.t, now().Sub(began), 4*slowSync, "the disks are not slow")
				require.Equal(c.t, terms, c.terms())
			})
		}
	}
}

// Members with slow or stalled disks give up their groups, and do not get them back.
func TestSlowMinorityGivesUpLeadership(t *testing.T) {
	for _, s := range []setup{{size: 3, spread: true}, {size: 5}} {
		for _, sync := range []time.Duration{slowSync, time.Hour} {
			simulate(t, fmt.Sprintf("sync=%v", sync), s, func(c *cluster) {
				slow := append(c.all(c.leader())[:c.size/2-1], c.leader())
				c.slowDown(sync, slow...)
				c.requireServes(partitionBound, c.all(slow...)...)
				pass(5 * electionTimeout)
				terms := c.terms()
				for range 5 {
					c.requireServes(electionTimeout/10, c.all(slow...)...)
					pass(electionTimeout)
				}
				require.Equal(c.t, terms, c.terms())
			})
		}
	}
}

func TestElectionWithSlowDisks(t *testing.T) {
	n := 0
	for _, s := range []setup{{size: 3}, {size: 3, spread: true}, {size: 5}, {size: 5, spread: true}} {
		for _, sync := range []time.Duration{300 * time.Millisecond, 700 * time.Millisecond, slowSync} {
			for fast := range 2 {
				if n++; !isSampled(n + 5) {
					continue
				}
				simulate(t, fmt.Sprintf("sync=%v,fast=%d", sync, fast), s, func(c *cluster) {
					leader := c.leader()
					c.slowDown(sync, c.all(leader)[fast:]...)
					c.net.setCuts(isolate(leader))
					if c.rng.IntN(2) == 0 {
						// To the others it looks as if the leader's process was killed.
						c.stop(leader)
						c.net.setCuts(cuts{})
					}
					c.requireServes(slowBound, c.all(leader)...)
				})
			}
		}
	}
}
