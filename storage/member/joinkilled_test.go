package member_test

import (
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// TestJoinIsKilled kills a joining member before each sync of its first start. The next start succeeds.
func TestJoinIsKilled(t *testing.T) { simulate(t, testJoinIsKilled) }

func testJoinIsKilled(t *testing.T) {
	c := newCluster(t, 1, nil)
	c.eventually(func() bool { return c.nodes[0].Formats() == group.NewestFormats }, "the level does not rise")
	n := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{n.url}, true)
	require.NoError(t, err)
	require.NoError(t, n.listener.Close())

	// The member listens at another address. Otherwise it would acknowledge entries that the next disk lacks.
	startUnreachable := func(fs engine.FS) {
		n.listener, err = listenAnywhere()
		require.NoError(t, err)
		cfg := n.config()
		cfg.FS = fs
		n.Member, err = member.Open(t.Context(), cfg)
		require.NoError(t, err)
		n.close()
	}
	mem := engine.NewCrashableMem()
	keepAll := engine.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 0))}
	var mu sync.Mutex // guards disks and keepAll
	var disks []*engine.MemFS
	startUnreachable(engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync {
			mu.Lock()
			defer mu.Unlock()
			disks = append(disks, mem.CrashClone(keepAll))
		}
		return nil
	})))
	require.Greater(t, len(disks), 10)
	for _, disk := range disks {
		startUnreachable(disk)
	}
	n.fs = disks[len(disks)/2]
	c.open(n)
}
