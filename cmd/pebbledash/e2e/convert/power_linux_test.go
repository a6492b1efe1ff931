package convert

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

var cuts = flag.Int("cuts", 1, "about how many power cuts each test tries; 0 means one at each sync")

// eachCut leaves the directories as a power cut of all members does, and calls fn.
func (c *cluster) eachCut(d *disk, fn func()) {
	if len(c.members) > 1 {
		// The syncs inside Pebble do not concern other members, so a sole member covers them.
		inPebble := regexp.MustCompile("/(state|history)")
		d.cuts = slices.DeleteFunc(d.cuts, func(p powerCut) bool { return inPebble.MatchString(p.after) })
	}
	require.Greater(c.t, len(d.cuts), 20)
	stride := 1
	if *cuts > 0 {
		stride = max(len(d.cuts) / *cuts, 1)
	}
	parent := c.t
	defer func() { c.t = parent }()
	for n := int((seeds.First() + uint64(stride/2)) % uint64(stride)); n < len(d.cuts) && !parent.Failed(); n += stride {
		parent.Run(fmt.Sprint(n, " of ", len(d.cuts), " after ", d.cuts[n].after), func(t *testing.T) {
			c.t = t
			c.killAll()
			for i, root := range d.roots {
				require.NoError(t, d.cuts[n].write(c.path(i, ""), root))
			}
			fn()
		})
	}
}

// admitEtcd returns the number of members on which nothing keeps etcd from starting.
func (c *cluster) admitEtcd() (members int) {
	for i := range c.members {
		snap, err := os.Stat(c.path(i, "member/snap"))
		if len(must(filepath.Glob(c.path(i, "member/wal/ffff*.wal")))) == 0 && (err != nil || snap.IsDir()) {
			require.FileExists(c.t, c.path(i, "member/snap/db"), "etcd would begin an empty store")
			members++
		}
	}
	return members
}

// awaitReadiness is like awaitPage, for all members and for processes that the cluster has not started.
func (c *cluster) awaitReadiness(pattern string) {
	for _, m := range c.members {
		require.Eventually(c.t, func() bool {
			_, body, _ := server.Get(c.t.Context(), nil, m.Endpoint()+"/readyz?verbose")
			return regexp.MustCompile(pattern).MatchString(body)
		}, hangTimeout, 50*time.Millisecond)
	}
}

const isReady = `(?m)^(ok|readyz check passed)$`

func TestPowerCutInConversion(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"one": 1, "three": 3, "restored": 3} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, size)
			c.startEtcd()
			c.writeRandomly(0, 1, 30)
			want := c.dump(0)
			dump := c.dump
			if name == "restored" {
				want = asRestored(want)
				dump = c.restoredDump
				file := c.save(0)
				c.killAll()
				for i := range size {
					c.restore(i, file)
				}
			}
			c.killAll()
			isNewID := func(line string) bool { return name == "restored" && strings.HasPrefix(line, "member") }
			want = slices.DeleteFunc(want, isNewID)
			c.eachCut(c.record(func(*disk) { c.awaitReadiness(isReady) }), func() {
				admitting := c.admitEtcd()
				for i := range size {
					if _, err := os.Stat(c.path(i, "member/VERSION")); err == nil {
						require.True(c.t, admitting == 0 || (admitting == 1 && name == "restored"), "both programs can serve")
					}
				}
				c.swapAll(c.ours)
				for i := range size {
					require.Equal(c.t, want, slices.DeleteFunc(dump(i), isNewID))
				}
			})
		})
	}
}

// recordRevert returns the syncs of a revert, and the data.
func (c *cluster) recordRevert() (_ *disk, want []string) {
	c.swapAll(c.ours)
	c.killAll()
	d := c.record(func(d *disk) {
		c.awaitReadiness(isReady)
		c.writeRandomly(0, 1, 30)
		want = c.dump(0)
		d.mu.Lock()
		d.cuts = nil
		d.mu.Unlock()
		c.revertEventually()
	})
	return d, want
}

func TestPowerCutInRevert(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"one": 1, "three": 3} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, size)
			d, want := c.recordRevert()
			c.eachCut(d, func() {
				if c.admitEtcd() < size {
					for i := range size {
						c.swap(i, c.ours)
					}
					c.awaitReadiness(isReady + "|ready for etcd")
					c.revertEventually()
				}
				c.swapAll(c.etcd)
				c.requireAll(want)
			})
		})
	}
}

// A member misses the decision, and returns when the others run etcd.
func TestLateMemberFinishesRevert(t *testing.T) {
	c := newCluster(t, 3)
	d, want := c.recordRevert()
	exported := slices.IndexFunc(d.cuts, func(p powerCut) bool {
		reverting := p.inodes[p.inodes[d.roots[2]].names["member"]].names["reverting"]
		return p.inodes[reverting].names["EXPORT"] != 0
	})
	require.NoError(t, d.cuts[exported].write(c.path(2, ""), d.roots[2]))
	for i, program := range []string{c.etcd, c.etcd, c.ours} {
		c.swap(i, program)
	}
	c.awaitPage(2, "/readyz?verbose", "ready for etcd")
	c.swap(2, c.etcd)
	c.awaitHealth()
	c.requireAll(want)
}
