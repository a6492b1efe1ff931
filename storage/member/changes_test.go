package member_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// These tests crash members after membership changes. No member has flushed its state, so the changes survive only
// in the raft logs.

var errKilled = errors.New("killed")

// crashCluster is a cluster whose members can be killed.
type crashCluster struct {
	*cluster
	mu   sync.Mutex // guards dead
	dead map[string]*atomic.Bool
	// lossPercent is the percentage of unsynced data that a killed member loses.
	lossPercent int
}

// newCrashCluster starts a cluster with the given number of founding members. Any further arguments are functions
// that modify each member's Config.
func newCrashCluster(t *testing.T, lossPercent, founders int, more ...func(*member.Config)) *crashCluster {
	t.Helper()
	c := &crashCluster{dead: map[string]*atomic.Bool{}, lossPercent: lossPercent}
	c.cluster = newCluster(t, 0, func(cfg *member.Config) {
		dead := new(atomic.Bool)
		c.mu.Lock()
		c.dead[cfg.Name] = dead
		c.mu.Unlock()
		cfg.MaxLearners = 2
		for _, change := range more {
			change(cfg)
		}
		cfg.FS = engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if dead.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
				return errKilled
			}
			return nil
		}))
	})
	for range founders {
		c.addCrashable(false)
	}
	c.open(c.nodes...)
	return c
}

func (c *crashCluster) addCrashable(join bool) *node {
	n := c.add(join)
	n.fs = engine.NewCrashableMem()
	return n
}

// addAndStart sends a MemberAdd request to the given node, and then starts and returns the new member.
func (c *crashCluster) addAndStart(via *node, learner bool) *node {
	c.t.Helper()
	n := c.addCrashable(true)
	_, _, err := via.MemberAdd(c.t.Context(), []string{n.url}, learner)
	require.NoError(c.t, err)
	c.open(n)
	return n
}

func (c *crashCluster) promote(by, n *node) {
	c.t.Helper()
	c.eventually(func() bool {
		_, err := by.MemberPromote(c.t.Context(), n.id())
		return err == nil
	}, "the learner is not promoted")
}

// kill crashes the given members simultaneously.
func (c *crashCluster) kill(nodes ...*node) {
	c.t.Helper()
	c.mu.Lock()
	for _, n := range nodes {
		c.dead[n.name].Store(true)
	}
	c.mu.Unlock()
	var ended sync.WaitGroup
	for _, n := range nodes {
		left := n.fs.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: 100 - c.lossPercent, RNG: rand.New(rand.NewPCG(1, 1))})
		m := n.Member
		ended.Go(func() { _ = m.Close() })
		n.fs = left
		n.Member = nil
		n.listener = nil
	}
	ended.Wait()
}

// requireKeys checks that a linearizable read on the member returns exactly the given keys. For example, "kl" means the
// keys k and l.
func (n *node) requireKeys(keys string) {
	n.c.t.Helper()
	n.c.eventually(func() bool {
		ctx, cancel := context.WithTimeout(n.c.t.Context(), time.Second)
		defer cancel()
		res, err := n.Read(ctx, &evaluate.Range{Key: []byte("a"), End: []byte("zz")}, false, evaluate.TableVersion{})
		if err != nil {
			return false
		}
		got := ""
		for _, kv := range res.KVs {
			got += string(kv.Key)
		}
		require.Equal(n.c.t, keys, got, "member %s, at revision %d", n.name, res.Revision)
		return true
	}, "no linearizable read")
}

// requireNoLeader checks that the given members elect no leader for many election timeouts.
func (c *crashCluster) requireNoLeader(nodes ...*node) {
	c.t.Helper()
	require.Never(c.t, func() bool {
		for _, n := range nodes {
			if n.Leader() != 0 {
				return true
			}
		}
		return false
	}, 3*time.Second, 10*time.Millisecond, "a minority has elected a leader")
}

// lossPercentByCrash maps each kind of crash to the percentage of unsynced data that it loses.
var lossPercentByCrash = map[string]int{"killed": 0, "power lost": 100}

// TestPromotedMajoritySurvivesCrash crashes all members as soon as the promotions of two learners are acknowledged. The
// two promoted members are a majority, and must be able to continue without the member that founded the cluster.
func TestPromotedMajoritySurvivesCrash(t *testing.T) {
	for name, lossPercent := range lossPercentByCrash {
		t.Run(name, simulated(func(t *testing.T) {
			// A promotion waits at most one election timeout for the members to save their commit indexes. The test
			// needs those indexes on disk, so it uses a long timeout.
			c := newCrashCluster(t, lossPercent, 1, withStableLeader)
			a := c.nodes[0]
			b := c.addAndStart(a, true)
			d := c.addAndStart(a, true)
			a.put("k", "")
			c.promote(a, b)
			c.promote(a, d)
			c.kill(a, b, d)
			c.open(b, d)
			b.requireKeys("k")
			b.put("l", "")
			require.NoError(t, a.open())
			a.requireKeys("kl")
		}))
	}
}

// TestFounderDoesNotElectItself starts a cluster with one member, adds two voters, and crashes the first
// member. After a restart, that member must remember the other voters, and so must not elect itself.
func TestFounderDoesNotElectItself(t *testing.T) {
	for name, lossPercent := range lossPercentByCrash {
		t.Run(name, simulated(func(t *testing.T) {
			c := newCrashCluster(t, lossPercent, 1)
			a := c.nodes[0]
			b := c.addAndStart(a, true)
			d := c.addAndStart(a, true)
			c.promote(a, b)
			c.promote(a, d)
			a.put("k", "")
			c.kill(a)
			b.put("l", "")
			c.kill(b, d)
			require.NoError(t, a.open())
			c.requireNoLeader(a)
			require.NoError(t, b.open())
			a.requireKeys("kl")
			b.requireKeys("kl")
		}))
	}
}

// TestStaleMinorityElectsNoLeader grows a cluster from three members to five, and then crashes two of the original
// three. When these two restart, they must not elect a leader: they are no longer a majority, and they have missed
// acknowledged writes.
func TestStaleMinorityElectsNoLeader(t *testing.T) {
	for name, lossPercent := range lossPercentByCrash {
		t.Run(name, simulated(func(t *testing.T) {
			c := newCrashCluster(t, lossPercent, 3)
			leader := c.leader()
			d := c.addAndStart(leader, false)
			e := c.addAndStart(leader, false)
			leader.put("k", "")
			leader = c.leader()
			var two, three []*node
			for _, n := range c.nodes {
				if n != leader && n != d && n != e && len(two) < 2 {
					two = append(two, n)
				} else {
					three = append(three, n)
				}
			}
			c.kill(two...)
			three[0].put("l", "")
			c.kill(three...)
			for _, n := range two {
				require.NoError(t, n.open())
			}
			c.requireNoLeader(two...)
			for _, n := range three {
				require.NoError(t, n.open())
			}
			for _, n := range c.nodes {
				n.requireKeys("kl")
			}
		}))
	}
}
