package member_test

import (
	"testing"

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
