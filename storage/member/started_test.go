package member_test

import (
	"context"
	"errors"
	"io/fs"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A member whose log and state are gone must not start under its old ID. It could help to elect a leader that lacks
// acknowledged writes.
func TestEmptiedMemberIsRefused(t *testing.T) { simulate(t, testEmptiedMemberIsRefused) }

func testEmptiedMemberIsRefused(t *testing.T) {
	c := newCluster(t, 1, nil)
	founder := c.nodes[0]
	joined := c.add(true)
	_, _, err := founder.MemberAdd(t.Context(), []string{joined.url}, true)
	require.NoError(t, err)
	c.open(joined)
	for _, n := range []*node{joined, founder} {
		n.close()
		for _, dir := range []string{"data/raft", "data/state"} {
			require.NoError(t, n.fs.RemoveAll(dir))
			require.NoError(t, n.fs.MkdirAll(dir, 0o700))
		}
		n.requireOpenFails("has run before, but its raft log is missing")
	}

	// A directory without a VERSION file counts as new, even if it still has a STARTED file.
	require.NoError(t, founder.fs.Remove("data/VERSION"))
	for _, dir := range []string{"data/raft", "data/state"} {
		require.NoError(t, founder.fs.RemoveAll(dir))
	}
	c.nodes = c.nodes[:1]
	c.open(founder)
}

// A young member has its writes only in the raft log, because its state has not been flushed yet. If it loses that log,
// it must not start with a new one.
func TestMemberWithoutLogIsRefused(t *testing.T) { simulate(t, testMemberWithoutLogIsRefused) }

func testMemberWithoutLogIsRefused(t *testing.T) {
	c := newCluster(t, 0, nil)
	founder := c.add(false)
	founder.fs = engine.NewCrashableMem()
	c.open(founder)
	joined := c.add(true)
	joined.fs = engine.NewCrashableMem()
	founder.put("k", "acknowledged")
	disks := map[*node]*engine.MemFS{founder: founder.fs.CrashClone(engine.CrashCloneCfg{})}
	durable, err := founder.DurableStateOfCore()
	require.NoError(t, err)
	require.EqualValues(t, 1, durable.Index, "the state on disk must still be the initial one")
	_, _, err = founder.MemberAdd(t.Context(), []string{joined.url}, true)
	require.NoError(t, err)
	c.open(joined)
	disks[joined] = joined.fs.CrashClone(engine.CrashCloneCfg{})

	for _, n := range c.nodes {
		n.close()
		n.fs = disks[n]
		require.NoError(t, errors.Join(n.fs.RemoveAll("data/raft"), n.fs.MkdirAll("data/raft", 0o700)))
		n.requireOpenFails("has run before, but its raft log is missing")
	}
}

// A restored member must not start as an empty store if its state is gone.
func TestRestoredStateIsGone(t *testing.T) { simulate(t, testRestoredStateIsGone) }

func testRestoredStateIsGone(t *testing.T) {
	source := newCluster(t, 1, nil).nodes[0]
	source.do(&evaluate.Put{Key: []byte("k")})
	n := newCluster(t, 0, nil).add(false)
	cfg := restoreConfig(t, save(t, source.Member), n.fs, n.c.routes)
	cfg.PeerURLs = []string{n.url}
	cfg.InitialCluster = n.config().InitialCluster
	_, err := member.Restore(t.Context(), cfg)
	require.NoError(t, err)
	require.NoError(t, errors.Join(n.fs.RemoveAll("data/state"), n.fs.MkdirAll("data/state", 0o700)))
	n.requireOpenFails("but the restored data is missing")
}

// All members stop, and a minority lose their data. The emptied members restart first, so no peer can tell them of the
// loss. They must not vote for a member that lacks an acknowledged write.
func TestLostDataWhileOthersAreDown(t *testing.T) { simulate(t, testLostDataWhileOthersAreDown) }

func testLostDataWhileOthersAreDown(t *testing.T) {
	for _, size := range []int{3, 5} {
		c := newCluster(t, size, nil)
		complete := c.nodes[:size/2]
		lagging := c.nodes[size/2]
		emptied := c.nodes[size/2+1:]
		lagging.awaitPublished()
		lagging.close()
		complete[0].do(&evaluate.Put{Key: []byte("k")})
		first := emptied[0].id()
		for _, n := range c.nodes {
			n.close()
		}

		for _, n := range emptied {
			n.fs = engine.NewMem()
			require.NoError(t, n.open())
		}
		c.eventually(func() bool { return size == 3 || emptied[1].IsConnected(first) }, "the emptied members do not meet")
		require.NoError(t, lagging.open())
		for _, n := range emptied {
			select {
			case err := <-n.failed:
				require.ErrorContains(t, err, "has lost its data")
			case <-lagging.Ready():
				t.Fatal("a leader was elected without the acknowledged write")
			}
			require.ErrorContains(t, n.Close(), "has lost its data")
			n.Member = nil
		}
		c.open(complete...)
		lagging.awaitReady()
		require.Equal(t, int64(2), lagging.do(&evaluate.Range{Key: []byte("k")}).Revision)
	}
}

// An initial member with an empty data directory may be new, or may have lost its data. It must ignore raft messages
// until its peers confirm that it is new.
func TestUnconfirmedFounderIgnoresRaft(t *testing.T) { simulate(t, testUnconfirmedFounderIgnoresRaft) }

func testUnconfirmedFounderIgnoresRaft(t *testing.T) {
	c := newCluster(t, 0, nil)
	founder := c.add(false)
	_ = c.add(false)
	require.NoError(t, founder.open())
	refusal := founder.ReceiveLongAppend(t.Context(), 1, 9)
	term, err := founder.TermAfterHeartbeat(1, 9)
	require.NoError(t, err)
	require.Less(t, term, uint64(9))
	require.ErrorContains(t, refusal, "still checking for data loss")
}

// A member with a wiped disk initializes its directory if it starts while its peers are down. ForceNewCluster must
// refuse that directory, which has no data.
func TestForceNewClusterRefusesWipedMember(t *testing.T) {
	simulate(t, testForceNewClusterRefusesWipedMember)
}

func testForceNewClusterRefusesWipedMember(t *testing.T) {
	force := false
	c := newCluster(t, 0, func(cfg *member.Config) { cfg.ForceNewCluster = force })
	founder := c.add(false)
	absent := c.add(false)
	require.NoError(t, absent.listener.Close())
	absent.listener = nil
	require.NoError(t, founder.open())
	founder.close()
	force = true
	founder.requireOpenFails("has never received data")
}

// A restored member normally waits for its peers to confirm that it has never run before. ForceNewCluster must end this
// wait, because those peers may never start.
func TestForceNewClusterSkipsPeerConfirmation(t *testing.T) {
	simulate(t, testForceNewClusterSkipsPeerConfirmation)
}

func testForceNewClusterSkipsPeerConfirmation(t *testing.T) {
	source := newCluster(t, 1, nil).nodes[0]
	source.put("k", "restored")
	c := newCluster(t, 0, func(cfg *member.Config) { cfg.ForceNewCluster = !cfg.Join })
	founder := c.add(false)
	absent := c.add(false)
	require.NoError(t, absent.listener.Close())
	cfg := restoreConfig(t, save(t, source.Member), founder.fs, c.routes)
	cfg.PeerURLs = []string{founder.url}
	cfg.InitialCluster = founder.config().InitialCluster
	_, err := member.Restore(t.Context(), cfg)
	require.NoError(t, err)
	c.nodes = c.nodes[:1]
	c.open(founder)
	require.Equal(t, "restored", founder.get("k"))

	added := c.add(true)
	_, _, err = founder.MemberAdd(t.Context(), []string{added.url}, true)
	require.NoError(t, err)
	c.open(added)
}

// A member loses its data and is removed from the cluster, but restarts with its original flags. These flags yield its
// old ID. The member must not store that ID, so that it can later rejoin under a new ID.
func TestRemovedMemberWithoutData(t *testing.T) { simulate(t, testRemovedMemberWithoutData) }

func testRemovedMemberWithoutData(t *testing.T) {
	c := newCluster(t, 3, nil)
	first := c.nodes[0]
	lost := c.nodes[2]
	id := lost.Status().MemberID
	lost.close()
	lost.fs = engine.NewMem()
	_, err := first.MemberRemove(t.Context(), id)
	require.NoError(t, err)
	c.eventually(func() bool { return len(first.Members())+len(c.nodes[1].Members()) == 4 }, "the removal is not applied")
	lost.requireOpenFails("etcdctl member add c")

	_, _, err = first.MemberAdd(t.Context(), []string{lost.url}, true)
	require.NoError(t, err)
	lost.join = true
	c.open(lost)
}

// At its first start, a member asks its peers whether the cluster is new. If that start is cancelled, the next start
// must ask again.
func TestCancelledFirstStartIsRepeated(t *testing.T) { simulate(t, testCancelledFirstStartIsRepeated) }

func testCancelledFirstStartIsRepeated(t *testing.T) {
	n := newCluster(t, 3, nil).nodes[2]
	n.close()
	n.fs = engine.NewMem()
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, member.Bind(cancelled, n.config()), context.Canceled)
	_, err := n.fs.Stat("data/VERSION")
	require.ErrorIs(t, err, fs.ErrNotExist)
}
