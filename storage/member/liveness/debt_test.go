package liveness

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// In these tests the logs are quick, and only the tables are slow. So the delay of entries shows no overload.

const (
	// slowTables is the speed of a slow data disk.
	slowTables = 2_000_000
	// With memtables of this size, Pebble stalls at 32 MiB.
	smallMemTableBytes = 2 << 20
	debtStormTime      = 12 * time.Second
)

var fastLog = tariff{perSync: time.Millisecond, bytesPerSecond: 8e6}

// debtRig is a cluster with small memtables, and its metrics.
type debtRig struct{ registries []*prometheus.Registry }

func (r *debtRig) setup(size int) setup {
	return setup{size: size, prepare: func(cfg *member.Config) {
		reg := prometheus.NewRegistry()
		r.registries = append(r.registries[:len(r.registries)%size], reg)
		cfg.Registerer = reg
		cfg.MemTableBytes = smallMemTableBytes
		cfg.CatchUpEntries = math.MaxInt32 // See the note at disk.
	}}
}

func (r *debtRig) numStalls(t *testing.T, i int) float64 {
	t.Helper()
	return r.metric(t, i, "pebbledash_engine_write_stalls_total")
}

// metric returns the sum of a metric of the member i.
func (r *debtRig) metric(t *testing.T, i int, name string) (n float64) {
	t.Helper()
	families, err := r.registries[i].Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() == name {
			for _, m := range f.GetMetric() {
				n += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
			return n
		}
	}
	require.Fail(t, "the metric is missing")
	return 0
}

// debtStorm writes a custom resource at the leader. Meanwhile it writes nodes at the member quietAt. It returns
// the longest of those writes, and the bytes that the storm wrote in a second.
//
// NB: all writes go to one group. A second one would wait for a mutex while Pebble stalls (see [disk]).
func (c *cluster) debtStorm(d time.Duration, quietAt int) (longest time.Duration, bytesPerSecond int) {
	const valueBytes = 50_000
	for _, disk := range c.disks {
		disk.tariff.Store(&fastLog)
	}
	leader := c.members[c.leader()]
	began := now()
	var written atomic.Int64
	var writers sync.WaitGroup
	for range 16 {
		writers.Go(func() {
			for now().Sub(began) < d {
				if _, err := c.put(leader, "/registry/example.com/widgets/", valueBytes); !assert.NoError(c.t, err) {
					return
				}
				written.Add(valueBytes)
			}
		})
	}
	for now().Sub(began) < d {
		pass(50 * time.Millisecond)
		sent := now()
		_, err := c.put(c.members[quietAt], nodes, 500)
		assert.NoError(c.t, err) //nolint:testifylint // The writers must end before the test does.
		longest = max(longest, now().Sub(sent))
	}
	writers.Wait()
	bytesPerSecond = int(float64(written.Load()) / now().Sub(began).Seconds())
	c.t.Logf("longest quiet write: %v; storm: %d bytes a second", longest, bytesPerSecond)
	return longest, bytesPerSecond
}

func TestStormWaitsForFlushes(t *testing.T) {
	for _, who := range []string{"leader", "followers"} {
		var r debtRig
		simulate(t, who, r.setup(3), func(c *cluster) {
			slow := c.all(c.leader())
			quietAt := slow[0]
			if who == "leader" {
				slow = []int{c.leader()}
			}
			for _, i := range slow {
				c.disks[i].tableBytesPerSecond.Store(slowTables)
			}
			terms := c.terms()
			longest, bytesPerSecond := c.debtStorm(debtStormTime, quietAt)
			for _, i := range c.all() {
				require.Zero(c.t, r.numStalls(c.t, i))
			}
			require.Less(c.t, longest, 300*time.Millisecond)
			require.Greater(c.t, bytesPerSecond, slowTables*9/10)
			require.Less(c.t, bytesPerSecond, 2*slowTables, "the tables were not the limit")
			require.Equal(c.t, terms, c.terms())
		})
	}
}

// A follower that the quorum does not need is waited for if that keeps it in step, and never for long.
func TestStormWaitsBrieflyForSpareFollower(t *testing.T) {
	for _, tables := range []int{fastLog.bytesPerSecond * 8 / 10, fastLog.bytesPerSecond / 2} {
		var r debtRig
		simulate(t, fmt.Sprintf("tables=%d", tables), r.setup(3), func(c *cluster) {
			followers := c.all(c.leader())
			_, unhindered := c.debtStorm(2*time.Second, followers[0])
			c.disks[followers[1]].tableBytesPerSecond.Store(int64(tables))
			canKeepUp := tables > unhindered*8/10
			length := 10 * time.Second
			if canKeepUp {
				// Nothing waits until the follower has its 8 MiB of debt, and a small difference takes long to get there.
				length *= 2
			}
			longest, bytesPerSecond := c.debtStorm(length, followers[0])
			require.Less(c.t, longest, 300*time.Millisecond)
			require.Greater(c.t, bytesPerSecond, unhindered*7/10)
			require.Less(c.t, bytesPerSecond, unhindered*97/100, "nothing has waited for the follower")
			require.Equal(c.t, canKeepUp, r.numStalls(c.t, followers[1]) == 0)
		})
	}
}

func TestLeaderWithHungDataDiskGivesWay(t *testing.T) {
	var r debtRig
	simulate(t, "flush", r.setup(3), func(c *cluster) {
		old := c.leader()
		others := c.all(old)
		c.disks[old].tableBytesPerSecond.Store(hungTables)
		for range 6 {
			_, err := c.put(c.members[old], pods, smallMemTableBytes/4)
			require.NoError(c.t, err)
		}
		pass(2 * electionTimeout)
		require.Equal(c.t, old, c.leader(), "a short pause is no reason for an election")
		pass(4 * electionTimeout)
		require.True(c.t, slices.Contains(others, c.leader()))
		c.requireServes(electionTimeout, others...)
	})
}

// A follower runs up a debt while the quorum does not need it. Then the other follower stops.
func TestOldDebtHoldsNoQuietWrite(t *testing.T) {
	var r debtRig
	simulate(t, "hung", r.setup(3), func(c *cluster) {
		leader := c.leader()
		followers := c.all(leader)
		c.disks[followers[0]].tableBytesPerSecond.Store(hungTables)
		c.debtStorm(3*time.Second, leader)
		require.Greater(c.t, r.metric(c.t, followers[0], "pebbledash_member_debt_bytes"), 6.0*smallMemTableBytes)
		c.stop(followers[1])
		for range 20 {
			pass(100 * time.Millisecond)
			sent := now()
			_, err := c.put(c.members[leader], nodes, 500)
			require.NoError(c.t, err)
			require.Less(c.t, now().Sub(sent), 100*time.Millisecond)
		}
	})
}

func TestMultiGroupStormWaitsForFlushes(t *testing.T) {
	var r debtRig
	simulate(t, "two", r.setup(1), func(c *cluster) {
		c.disks[0].tableBytesPerSecond.Store(slowTables)
		value := make([]byte, 300_000)
		noise := rand.NewChaCha8([32]byte{})
		for i := range 60 {
			_, _ = noise.Read(value) // It never fails.
			txn := &evaluate.Txn{Success: []evaluate.Op{
				&evaluate.Put{Key: fmt.Append(nil, core, i), Value: slices.Clone(value)}, &evaluate.Put{Key: fmt.Append(nil, events, i)},
			}}
			_, err := c.members[0].Do(c.t.Context(), txn, evaluate.TableVersion{})
			require.NoError(c.t, err)
		}
		require.InDelta(c.t, 4*smallMemTableBytes, r.metric(c.t, 0, "pebbledash_member_debt_bytes"), smallMemTableBytes/2)
	})
}
