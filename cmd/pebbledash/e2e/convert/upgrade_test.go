package convert

import (
	"encoding/json"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// newestFormat is the format of the data directory after a finished upgrade.
const newestFormat = 7

// layout holds the place of the file VERSION, and the format in it. The hold must keep both.
type layout struct {
	file   string
	format int
}

// layout returns the layout of a member's data directory, or the zero value while its files move.
func (c *cluster) layout(i int) layout {
	for _, file := range []string{"member/VERSION", "VERSION"} {
		var version struct{ Format int }
		if content, err := os.ReadFile(c.path(i, file)); err == nil && json.Unmarshal(content, &version) == nil {
			return layout{file, version.Format}
		}
	}
	return layout{}
}

func (c *cluster) layouts() (all []layout) {
	for i := range c.members {
		all = append(all, c.layout(i))
	}
	return all
}

func (c *cluster) awaitNewestFormat() {
	for i := range c.members {
		require.Eventually(c.t, func() bool { return c.layout(i).format == newestFormat }, hangTimeout, 50*time.Millisecond)
	}
}

// TestUpgradeCanBeTakenBack upgrades a cluster with the hold, and takes the upgrade back.
//
// The data of each case comes from released-3, so that the hold has something to keep. released-4 raises its format at
// once, but moves its files only at the next start. So the first upgrade from that release finds the old layout, and
// the second one finds that release's own.
func TestUpgradeCanBeTakenBack(t *testing.T) {
	t.Parallel()
	const hold = "ETCD_HOLD_FORMAT=true"
	for _, release := range []string{"released-3", "released-4"} {
		for _, size := range []int{1, 3} {
			t.Run(fmt.Sprint(release, "/", size), func(t *testing.T) {
				c := newCluster(t, size)
				c.swapAll(server.Peer(t, "pebbledash-released-3").Path)
				finish := c.load()
				roll := func(program string, env ...string) {
					for i := range size {
						c.members[i].Config().Env = env
						c.swap(i, program)
						c.awaitHealth()
						c.awaitWrite(i)
					}
				}
				old := server.Peer(t, "pebbledash-"+release).Path
				if release != "released-3" {
					roll(old)
					c.awaitNewestFormat()
				}
				for i := range size {
					require.Equal(t, "VERSION", c.layout(i).file, "the hold has nothing to keep")
				}

				for range 2 {
					before := c.layouts()
					roll(c.ours, hold)
					c.swap(0, c.ours) // Without the hold, the second start moves the files.
					c.awaitHealth()
					require.Equal(t, before, c.layouts(), "the hold is broken")
					roll(old, hold)
				}

				roll(c.ours)
				c.awaitNewestFormat()
				roll(c.ours)
				for i := range size {
					require.Equal(t, layout{"member/VERSION", newestFormat}, c.layout(i))
				}
				finish()
			})
		}
	}
}
