package convert

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestRevertRefusesAtOnce(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(server.Peer(t, "pebbledash-released-3").Path)
	for i := range 2 {
		c.members[i].Config().Env = []string{"ETCD_HOLD_FORMAT=true"}
		c.swap(i, c.ours)
		c.awaitHealth()
	}
	c.awaitRevertOutput("m3 runs a release that cannot revert")
	c.members[2].Config().PeerURL = must(server.FreeURLs(1))[0]
	c.swap(2, server.Peer(t, "pebbledash-released-4").Path)
	c.awaitHealth()
	c.awaitRevertOutput("m3 cannot be reached")
	require.NotContains(t, c.log(0), "no longer serving")

	must(c.client(0).MemberUpdate(c.ctx(), c.id(2), []string{c.members[2].Config().PeerURL}))
	c.put(0, "a", "1")
	want := c.dump(0)
	c.revertEventually()
	c.swapAll(c.etcd)
	c.requireAll(want)
}

// awaitRevertOutput allows for followers that are healthy, but not connected to each other yet.
func (c *cluster) awaitRevertOutput(want string) {
	require.EventuallyWithT(c.t, func(t *assert.CollectT) {
		_, out := c.try("revert", c.path(0, ""))
		assert.Contains(t, out, want)
	}, hangTimeout, 100*time.Millisecond)
}

func (c *cluster) revertEventually() { c.awaitRevertOutput("belongs to etcd again") }

func TestRevertAsRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	wal := t.TempDir()
	c := newCluster(t, 1, "--wal-dir="+wal)
	c.swapAll(c.ours)
	c.put(0, "a", "1")
	c.stop(0)
	require.NoError(t, exec.Command("chown", "-R", "1234:1234", c.path(0, ""), wal).Run())
	c.run(0, "revert", c.path(0, ""), "--wal-dir="+wal)
	require.Empty(t, string(must(exec.Command("find", c.path(0, ""), wal, "-uid", "0").Output())))
}
