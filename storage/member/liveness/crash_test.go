package liveness

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	// deathBound is the time within which all groups serve after the end of processes, which the others notice at once.
	deathBound = 3 * electionTimeout / 10
	// silenceBound is the same for members that fall silent. One raft group needs up to two election timeouts if its first
	// election succeeds.
	silenceBound = 2*electionTimeout + deathBound
)

// lag leaves the followers of the victims with logs of different lengths. It cuts the victims' links one after another,
// too quickly for a detour, and writes to random groups in between.
func (c *cluster) lag(victims []int) {
	var cut cuts
	sequencer := c.members[c.leader()]
	order := c.rng.Perm(c.size)
	written := prefixes
	if c.rng.IntN(4) > 0 {
		// This is the worst case: the first candidate in core wins there, and has the oldest logs of the other groups.
		slices.SortFunc(order, func(a, b int) int { return cmp.Compare(c.members[a].Status().MemberID, c.members[b].Status().MemberID) })
		written = []string{events, leases, pods}
	}
	for _, i := range order {
		for _, victim := range victims {
			cut[victim][i] = i != victim
		}
		c.net.setCuts(cut)
		for range c.rng.IntN(5) {
			prefix := written[c.rng.IntN(len(written))]
			c.clients.Go(func() { _, _ = c.put(sequencer, prefix, 1) })
			pass(5 * time.Millisecond)
		}
	}
}

// commitsDiffer reports whether the members differ in what they know to be committed.
func (c *cluster) commitsDiffer(members []int) bool {
	return slices.ContainsFunc(members, func(i int) bool {
		for g, s := range c.members[i].Groups() {
			if s.Commit != c.members[members[0]].Groups()[g].Commit {
				return true
			}
		}
		return false
	})
}

// timeToServe returns how long the members take to acknowledge a write in every group.
func (c *cluster) timeToServe(members []int) time.Duration {
	began := now()
	done := make(chan struct{}, len(members)*len(prefixes))
	for _, i := range members {
		m := c.members[i]
		for _, prefix := range prefixes {
			c.clients.Go(func() {
				defer func() { done <- struct{}{} }()
				for now().Sub(began) < partitionBound {
					if _, err := c.put(m, prefix, 1); err == nil {
						return
					}
					pass(time.Millisecond)
				}
			})
		}
	}
	for range cap(done) {
		<-done
	}
	return now().Sub(began)
}

// restart ends all faults, and starts the victims anew. A start during a slow sync would stop the simulated time.
func (c *cluster) restart(victims []int) {
	for _, d := range c.disks {
		d.setSync(0)
	}
	for _, i := range victims {
		c.stop(i)
	}
	c.net.setCuts(cuts{})
	for _, i := range victims {
		c.start(i)
	}
}

// After any crash that leaves a quorum, all groups serve as soon as one raft group would, whoever lags.
func TestCrashWithLaggingFollowers(t *testing.T) {
	numLagging := 0
	for sample := range 24 {
		s := setup{size: 2 + sample%6, spread: sample/6%2 == 1}
		isSilent := sample >= 12
		simulate(t, fmt.Sprintf("silent=%t", isSilent), s, func(c *cluster) {
			for _, d := range c.disks {
				d.setSync(time.Duration(c.rng.Int64N(int64(3 * time.Millisecond))))
			}
			// Mostly the leader crashes, and up to a minority with it.
			victims := c.rng.Perm(c.size)
			if c.rng.IntN(4) > 0 {
				victims = append([]int{c.leader()}, c.all(c.leader())...)
			}
			victims = victims[:1+c.rng.IntN(max((c.size-1)/2, 1))]
			survivors := c.all(victims...)
			c.lag(victims)
			if c.commitsDiffer(survivors) {
				numLagging++
			}
			bound := deathBound
			c.net.setCuts(isolate(victims...))
			if isSilent {
				bound = silenceBound
			} else {
				for _, i := range victims {
					c.net.kill(i)
				}
			}
			if c.size == 2 {
				// Two members have a quorum only when the victim is back.
				c.restart(victims)
				bound = silenceBound + electionTimeout
			}
			took := c.timeToServe(survivors)
			c.t.Logf("%d of %d members served after %v", len(survivors), c.size, took)
			require.LessOrEqual(c.t, took, bound, "with the terms %v", c.terms())
			c.restart(victims)
		})
	}
	require.Positive(t, numLagging, "no follower has lagged")
}
