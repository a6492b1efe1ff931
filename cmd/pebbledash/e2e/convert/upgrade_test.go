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

// TestUpgradeCanBeTakenBack upgrades a cluster under load with the hold, takes the upgrade back, and then finishes it.
func TestUpgradeCanBeTakenBack(t *testing.T) {
	t.Parallel()
	const hold = "ETCD_HOLD_FORMAT=true"
	old := server.PreviousRelease(t)
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			c := newCluster(t, size)
			c.swapAll(old)
			c.awaitNewestFormat()
			finish := c.load()
			roll := func(program string, env ...string) {
				for i := range size {
					c.members[i].Config().Env = env
					c.swap(i, program)
					c.awaitHealth()
					c.awaitWrite(i)
				}
			}
			before := c.layouts()
			roll(c.ours, hold)
			require.Equal(t, before, c.layouts(), "the hold is broken")
			roll(old, hold)
			roll(c.ours)
			c.awaitNewestFormat()
			finish()
		})
	}
}
