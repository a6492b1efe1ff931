package member_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

const (
	olderFormats = group.NewestFormats
	newerFormats = group.NewestFormats + 1
)

// TestFormats upgrades a cluster member by member. Newer formats are written only once the last member can read
// them. Until then each member can be downgraded.
func TestFormats(t *testing.T) { simulate(t, testFormats) }

func testFormats(t *testing.T) {
	reads := map[string]group.Formats{"a": newerFormats, "b": olderFormats, "c": newerFormats}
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
			c.eventually(func() bool { return n.Formats() == olderFormats }, "the level does not rise")
		}
		asked := func() (times int) { // counts the failed attempts to raise the format level
			for _, n := range c.nodes {
				times += n.log.count(levelNotRaisedMessage)
			}
			return times
		}
		before := asked()
		c.eventually(func() bool { return asked() > before }, "the leader did not try to raise the level")
		for _, n := range c.nodes {
			require.Equal(t, olderFormats, n.Formats(), n.name)
		}
	}
	a := c.nodes[0]
	b := c.nodes[1]
	d := c.nodes[2]
	for _, n := range c.nodes { // The cluster first settles on the older format level.
		c.eventually(func() bool { return n.Formats() == olderFormats }, "the level does not rise")
	}

	lead(a)
	stays()
	restart(d, olderFormats)
	restart(d, newerFormats)
	lead(b) // An older member can still lead.
	b.put("k", "v")

	restart(b, newerFormats)
	for _, n := range c.nodes {
		c.eventually(func() bool { return n.Formats() == newerFormats }, "the level does not rise")
	}
	require.Equal(t, "v", b.get("k"))
	b.close()
	reads["b"] = olderFormats
	b.requireOpenFails("written by a newer Pebbledash")

	// A joining member must be able to read the cluster's formats.
	e := c.add(true)
	_, _, err := a.MemberAdd(t.Context(), []string{e.url}, true)
	require.NoError(t, err)
	reads["d"] = olderFormats
	e.requireOpenFails("upgrade this member to the same version as the others")
	reads["d"] = newerFormats
	reads["b"] = newerFormats
	c.open(b, e)
	require.Equal(t, newerFormats, e.Formats())
	e.close()
	reads["d"] = olderFormats
	e.requireOpenFails("written by a newer Pebbledash")
}

// TestJoinerCanDowngrade adds a member during an upgrade. That member can still be downgraded to the others' version.
func TestJoinerCanDowngrade(t *testing.T) { simulate(t, testJoinerCanDowngrade) }

func testJoinerCanDowngrade(t *testing.T) {
	const before = group.LogFileFormats
	reads := map[string]group.Formats{"a": before, "b": group.NewestFormats}
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.Formats = reads[cfg.Name] })
	b := c.add(true)
	_, _, err := c.nodes[0].MemberAdd(t.Context(), []string{b.url}, true)
	require.NoError(t, err)
	c.open(b)
	b.close()
	reads["b"] = before
	c.open(b)
	c.requireSameData()
}

// A single member raises the format level at once.
func TestSingleMemberRaisesFormatLevel(t *testing.T) { simulate(t, testSingleMemberRaisesFormatLevel) }

func testSingleMemberRaisesFormatLevel(t *testing.T) {
	c := newCluster(t, 1, func(cfg *member.Config) { cfg.Formats = newerFormats })
	require.Equal(t, newerFormats, c.nodes[0].Formats())
}

// levelNotRaisedMessage is logged when the sequencer has polled the members and cannot raise the format level.
const levelNotRaisedMessage = "cannot switch to a newer data format yet"
