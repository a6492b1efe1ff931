package liveness

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/member"
)

func (c *cluster) do(op evaluate.Op) {
	c.t.Helper()
	_, err := c.members[c.leader()].Do(c.t.Context(), op, evaluate.TableVersion{})
	require.NoError(c.t, err)
}

// secondsLeft returns the time to live of a lease, or -1 if the lease is gone.
func (c *cluster) secondsLeft(id int64) int64 {
	c.t.Helper()
	info, err := c.members[c.leader()].LeaseTimeToLive(c.t.Context(), id, false)
	if err != nil {
		require.ErrorIs(c.t, err, lease.ErrNotFound)
		return -1
	}
	return info.TTL
}

// A renewal that waits for a stalled disk blocks the later renewals of its stream. Their leases must survive.
func TestStalledRenewalsKeepLeases(t *testing.T) {
	const (
		blocking = 1
		held     = 2
	)
	for name, grantBlocking := range map[string]func(*cluster){
		"revocation": func(c *cluster) { c.do(&evaluate.LeaseGrant{ID: blocking, TTL: 2}) },
		"checkpoint": func(c *cluster) {
			c.do(&evaluate.LeaseGrant{ID: blocking, TTL: 600})
			c.do(&evaluate.LeaseCheckpoint{Remaining: []lease.Remaining{{ID: blocking, Seconds: 300}}})
		},
	} {
		simulate(t, name, setup{size: 1}, func(c *cluster) {
			grantBlocking(c)
			c.do(&evaluate.LeaseGrant{ID: held, TTL: 8})
			c.slowDown(time.Hour, 0)
			pass(3 * time.Second)
			ctx, cancel := context.WithTimeout(c.t.Context(), time.Second)
			defer cancel()
			_, err := c.members[0].LeaseRenewBatch(ctx, []int64{blocking})
			require.Error(c.t, err, "the renewal did not wait for the disk")
			pass(time.Minute)
			c.heal()
			require.InDelta(c.t, 3, c.secondsLeft(held), 1)
			pass(5 * time.Second)
			require.EqualValues(c.t, -1, c.secondsLeft(held))
		})
	}
}

// Slow disks do not delay ordinary renewals, so leases age as usual.
func TestLeasesAgeOnSlowDisks(t *testing.T) {
	simulate(t, "slow", setup{size: 3}, func(c *cluster) {
		c.do(&evaluate.LeaseGrant{ID: 1, TTL: 20})
		c.slowDown(slowSync, c.all()...)
		for range 10 {
			c.do(&evaluate.Put{Key: []byte(core + "a")})
		}
		require.LessOrEqual(c.t, c.secondsLeft(1), int64(8))
	})
}

// The quorum is silent, but not for long enough to cause an election.
func TestSilentQuorumKeepsLeases(t *testing.T) {
	patient := func(cfg *member.Config) { cfg.ElectionTicks = 100 }
	simulate(t, "silent", setup{size: 3, prepare: patient}, func(c *cluster) {
		c.do(&evaluate.LeaseGrant{ID: 1, TTL: 60})
		terms := c.terms()
		var all cuts
		for from := range c.size {
			for to := range c.size {
				all[from][to] = true
			}
		}
		c.net.setCuts(all)
		pass(9 * time.Second)
		c.net.setCuts(cuts{})
		// The lease ages for 5s from the sequencer's last probe. That came up to 2.5s before the silence.
		left := c.secondsLeft(1)
		require.GreaterOrEqual(c.t, left, int64(54), "only half an election timeout counts")
		require.LessOrEqual(c.t, left, int64(57), "the lease did not age")
		require.Equal(c.t, terms, c.terms())
	})
}
