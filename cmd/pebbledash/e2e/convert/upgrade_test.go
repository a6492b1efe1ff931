package convert

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestUpgradeCanBeTakenBack(t *testing.T) {
	t.Parallel()
	for release, file := range map[string]string{"released-3": "VERSION", "released-4": "member/VERSION"} {
		for _, size := range []int{1, 3} {
			t.Run(fmt.Sprint(release, "/", size), func(t *testing.T) {
				c := newCluster(t, size)
				old := server.Peer(t, "pebbledash-"+release).Path
				c.swapAll(old)
				finish := c.load()
				roll := func(program string, env ...string) {
					for i := range size {
						c.members[i].Config().Env = env
						c.swap(i, program)
						c.awaitHealth()
						c.awaitWrite(i)
					}
				}
				const hold = "ETCD_HOLD_FORMAT=true"
				roll(c.ours, hold)
				c.swap(0, c.ours) // Without the hold, the second start moves the files.
				c.awaitHealth()
				for i := range size {
					require.FileExists(t, c.path(i, file))
				}
				roll(old, hold)
				roll(c.ours, hold)
				roll(c.ours)
				for i := range size {
					require.Eventually(t, func() bool {
						flat, _ := os.ReadFile(c.path(i, file))
						nested, _ := os.ReadFile(c.path(i, "member/VERSION"))
						return strings.Contains(string(flat)+string(nested), `"format": 7`)
					}, hangTimeout, 50*time.Millisecond)
				}
				roll(c.ours)
				for i := range size {
					require.FileExists(t, c.path(i, "member/VERSION"))
				}
				finish()
			})
		}
	}
}
