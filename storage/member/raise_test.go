package member_test

import (
	"io/fs"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// restoredCluster returns three members that are restored with the given values of RaiseAbove, and do not run. The snapshot
// has a key in each group.
func restoredCluster(t *testing.T, floors ...int64) *cluster {
	t.Helper()
	c := newCluster(t, 0, nil)
	source := start(t, engine.NewMem(), c.routes)
	for _, key := range groupKeys {
		do(t, source, &evaluate.Put{Key: []byte(key), Value: []byte("restored")})
	}
	path := save(t, source)
	require.NoError(t, source.Close())
	for range floors {
		c.add(false).fs = engine.NewCrashableMem()
	}
	for i, n := range c.nodes {
		cfg := restoreConfig(t, path, n.fs, c.routes)
		cfg.Name = n.name
		cfg.PeerURLs = []string{n.url}
		cfg.InitialCluster = n.config().InitialCluster
		cfg.RaiseAbove = floors[i]
		_, err := member.Restore(t.Context(), cfg)
		require.NoError(t, err)
	}
	return c
}

// A member that starts late, and every later sequencer, go on from the one raise.
func TestRevisionIsRaisedOnce(t *testing.T) { simulate(t, testRevisionIsRaisedOnce) }

func testRevisionIsRaisedOnce(t *testing.T) {
	const aheadOfClock = 4_500_000_000_000_000
	c := restoredCluster(t, aheadOfClock, aheadOfClock, aheadOfClock)
	c.open(c.nodes[:2]...)
	raised := c.nodes[0].Compacted()
	require.Greater(t, raised, int64(aheadOfClock))
	require.Equal(t, raised+1, c.nodes[1].put("k", "v"))

	c.open(c.nodes[2])
	for i, n := range c.nodes {
		require.Equal(t, raised, n.Compacted())
		_, err := n.fs.Stat("data/RAISE")
		require.ErrorIs(t, err, fs.ErrNotExist)
		require.NoError(t, c.leader().MoveLeader(t.Context(), n.id()))
		require.Equal(t, raised+2+int64(i), n.put("k", "v"))
	}
	c.requireSameData()
}

// The power fails at any moment of the first start. No member is ever ready below the new revision.
func TestPowerCutDuringRaise(t *testing.T) { simulate(t, testPowerCutDuringRaise) }

func testPowerCutDuringRaise(t *testing.T) {
	c := restoredCluster(t, mvcc.FirstRevision, mvcc.FirstRevision, mvcc.FirstRevision)
	floor := mvcc.RevisionAbove(mvcc.FirstRevision, clock.Real{}.Now())
	cuts := 0
	for wasReady := false; !wasReady; cuts++ {
		for _, n := range c.nodes {
			require.NoError(t, n.open())
		}
		<-clock.Real{}.After(time.Duration(cuts) * 30 * time.Millisecond) // The time is simulated.
		var disks []*engine.MemFS
		for _, n := range c.nodes {
			select {
			case <-n.Ready():
				wasReady = true
				require.GreaterOrEqual(t, n.Compacted(), floor)
			default:
			}
			disks = append(disks, n.fs.CrashClone(engine.CrashCloneCfg{}))
		}
		for i, n := range c.nodes {
			n.close()
			n.fs = disks[i]
		}
	}
	require.Greater(t, cuts, 1, "no cut came before the raise")
	c.open(c.nodes...)
	for i, n := range c.nodes {
		require.GreaterOrEqual(t, n.Compacted(), floor)
		require.Equal(t, "restored", n.get(groupKeys[i]))
	}
	c.requireSameData()
}

// A member that would keep the old revisions must not become the sequencer of those that raise them.
func TestMembersMustAgreeOnRaise(t *testing.T) { simulate(t, testMembersMustAgreeOnRaise) }

func testMembersMustAgreeOnRaise(t *testing.T) {
	c := restoredCluster(t, mvcc.FirstRevision, 0, mvcc.FirstRevision)
	for _, n := range c.nodes[:2] {
		require.NoError(t, n.open())
	}
	c.eventually(func() bool { return c.nodes[0].log.count("refused a connection from a member") > 0 }, "no member was refused")
	require.Zero(t, c.nodes[0].Leader())
}
