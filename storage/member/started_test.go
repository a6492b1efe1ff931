package member_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/stretchr/testify/require"
)

// A member whose log and state are gone must not start under its old ID. It could help to elect a leader that lacks
// acknowledged writes.
func TestEmptiedMemberIsRefused(t *testing.T) {
	c := newCluster(t, 1, nil)
	founder, joined := c.nodes[0], c.add(true)
	_, _, err := founder.MemberAdd(t.Context(), []string{joined.url}, true)
	require.NoError(t, err)
	c.open(joined)
	for _, n := range []*node{joined, founder} {
		n.close()
		for _, dir := range []string{"data/raft", "data/state"} {
			require.NoError(t, n.fs.RemoveAll(dir))
			require.NoError(t, n.fs.MkdirAll(dir, 0o700))
		}
		n.refused("has run before, but its log and state are empty")
	}

	// Without VERSION the directory is new, even if STARTED is left.
	require.NoError(t, founder.fs.Remove("data/VERSION"))
	for _, dir := range []string{"data/raft", "data/state"} {
		require.NoError(t, founder.fs.RemoveAll(dir))
	}
	c.nodes = c.nodes[:1]
	c.open(founder)
}

// A restored member must not start as an empty store if its state is gone.
func TestRestoredStateIsGone(t *testing.T) {
	source := newCluster(t, 1, nil).nodes[0]
	source.do(&evaluate.Put{Key: []byte("k")})
	n := newCluster(t, 0, nil).add(false)
	cfg := restoreConfig(t, save(t, source.Member), n.fs, n.c.routes)
	cfg.PeerURLs, cfg.InitialCluster = []string{n.url}, n.config().InitialCluster
	_, err := member.Restore(t.Context(), cfg)
	require.NoError(t, err)
	require.NoError(t, errors.Join(n.fs.RemoveAll("data/state"), n.fs.MkdirAll("data/state", 0o700)))
	n.refused("does not hold that data")
}

// All members stop, and one loses its data. It starts first, so nobody can refuse it. It must not vote for a member
// that lacks an acknowledged write.
func TestLostDataWhileOthersAreDown(t *testing.T) {
	c := newCluster(t, 3, nil)
	complete, lagging, emptied := c.nodes[0], c.nodes[1], c.nodes[2]
	c.eventually(func() bool {
		return !slices.ContainsFunc(lagging.Members(), func(i member.Info) bool { return len(i.ClientURLs) == 0 })
	}, "a member is not known to have served")
	lagging.close()
	complete.do(&evaluate.Put{Key: []byte("k")})
	complete.close()
	emptied.close()

	emptied.fs = engine.NewMem()
	require.NoError(t, emptied.open())
	require.NoError(t, lagging.open())
	select {
	case err := <-emptied.failed:
		require.ErrorContains(t, err, "has lost its data")
	case <-lagging.Ready():
		t.Fatal("a leader was elected without the acknowledged write")
	}
	require.ErrorContains(t, emptied.Close(), "has lost its data")
	emptied.Member = nil
	c.open(complete)
	lagging.ready()
	require.Equal(t, int64(2), lagging.do(&evaluate.Range{Key: []byte("k")}).Revision)
}

// A member that has lost its data is removed, but keeps restarting with its first flags. It must not store its old
// identity, or it could not join when it is added again.
func TestRemovedMemberWithoutData(t *testing.T) {
	c := newCluster(t, 3, nil)
	first, lost := c.nodes[0], c.nodes[2]
	id := lost.Status().MemberID
	lost.close()
	lost.fs = engine.NewMem()
	_, err := first.MemberRemove(t.Context(), id)
	require.NoError(t, err)
	c.eventually(func() bool { return len(first.Members())+len(c.nodes[1].Members()) == 4 }, "the removal is not applied")
	lost.refused("etcdctl member add c")

	_, _, err = first.MemberAdd(t.Context(), []string{lost.url}, true)
	require.NoError(t, err)
	lost.join = true
	c.open(lost)
}
