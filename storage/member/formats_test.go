package member_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	older = group.NewestFormats
	newer = group.NewestFormats + 1
)

// TestFormats upgrades a cluster member by member. Newer formats are written only once the last member can read
// them. Until then each member can be downgraded.
func TestFormats(t *testing.T) {
	reads := map[string]group.Formats{"a": newer, "b": older, "c": newer}
	c := newCluster(t, 3, func(cfg *member.Config) { cfg.Formats = reads[cfg.Name] })
	restart := func(n *node, level group.Formats) {
		t.Helper()
		n.close()
		reads[n.name] = level
		c.open(n)
	}
	lead := func(n *node) {
		t.Helper()
		c.eventually(func() bool {
			leader := c.leader()
			return leader == n || leader.MoveLeader(t.Context(), n.id()) == nil
		}, "the lead does not move")
	}
	stays := func() {
		t.Helper()
		for _, n := range c.nodes {
			c.eventually(func() bool { return n.Formats() == older }, "the level does not rise")
		}
		asked := func() (times int) { // counts the failed attempts to raise the format level
			for _, n := range c.nodes {
				times += n.log.count(levelStays)
			}
			return times
		}
		before := asked()
		c.eventually(func() bool { return asked() > before }, "the leader did not try to raise the level")
		for _, n := range c.nodes {
			require.Equal(t, older, n.Formats(), n.name)
		}
	}
	a, b, d := c.nodes[0], c.nodes[1], c.nodes[2]
	for _, n := range c.nodes { // The cluster first settles on the older format level.
		c.eventually(func() bool { return n.Formats() == older }, "the level does not rise")
	}

	lead(a)
	stays()
	restart(d, older)
	restart(d, newer)
	lead(b) // An older member can still lead.
	b.put("k", "v")

	restart(b, newer)
	for _, n := range c.nodes {
		c.eventually(func() bool { return n.Formats() == newer }, "the level does not rise")
	}
	require.Equal(t, "v", b.get("k"))
	b.close()
	reads["b"] = older
	b.refused("written by a newer Pebbledash")

	// A joining member must be able to read the cluster's formats.
	e := c.add(true)
	_, _, err := a.MemberAdd(t.Context(), []string{e.url}, true)
	require.NoError(t, err)
	reads["d"] = older
	e.refused("upgrade this member to the same version as the others")
	reads["d"], reads["b"] = newer, newer
	c.open(b, e)
	require.Equal(t, newer, e.Formats())
	e.close()
	reads["d"] = older
	e.refused("written by a newer Pebbledash")
}

// TestJoinerGoesBack adds a member during an upgrade. That member can still be downgraded to the others' version.
func TestJoinerGoesBack(t *testing.T) {
	const before = group.LogFileFormats - 1
	reads := map[string]group.Formats{"a": before, "b": group.NewestFormats}
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.Formats = reads[cfg.Name] })
	b := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{b.url}, true)
	require.NoError(t, err)
	c.open(b)
	b.close()
	reads["b"] = before
	c.open(b)
	c.same()
}

// TestFormatsAlone: a single member raises the format level at once.
func TestFormatsAlone(t *testing.T) {
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.Formats = newer })
	require.Equal(t, newer, c.nodes[0].Formats())
}

// levelStays is the message that the sequencer logs when it has polled the members and cannot raise the format level.
const levelStays = "cannot switch to a newer data format yet"
