package member_test

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A member that misses the changes of one group says so, and does not lose a key that it has shown.
func TestMemberThatMissesOneGroup(t *testing.T) { simulate(t, testMemberThatMissesOneGroup) }

func testMemberThatMissesOneGroup(t *testing.T) {
	c := newCluster(t, 3, withStableLeader)
	leader := c.leader()
	n := c.nodes[(slices.Index(c.nodes, leader)+1)%3]
	c.eventually(leader.LeadersArePlaced, "the leader does not lead all groups")
	c.eventually(n.LeadersArePlaced, "the follower does not know the leaders")
	require.True(t, n.IsFollowing())
	n.StopLastGroup()
	for _, key := range groupKeys {
		leader.put(key, "v")
	}
	c.eventually(func() bool { return !n.IsFollowing() }, "the member does not notice")
	require.Equal(t, leader.id(), n.Leader())
	require.True(t, slices.ContainsFunc(n.Checks(), func(c member.Check) bool {
		return c.Name == "closed_revision" && c.Run(t.Context()) != nil
	}))

	read := func(key, end string) (evaluate.Result, error) {
		return n.Read(t.Context(), &evaluate.Range{Key: []byte(key), End: []byte(end)}, true, evaluate.TableVersion{})
	}
	_, err := read("/", "z")
	require.NoError(t, err)
	require.Equal(t, "v", n.get("core"))
	res, err := read("c", "d")
	require.NoError(t, err)
	require.Len(t, res.KVs, 1)
	_, err = read("/", "z")
	require.ErrorIs(t, err, group.ErrTimeout)
}
