package convert

import (
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestRevertRefusesAtOnce(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.ours)
	c.members[2].Config().PeerURL = must(server.FreeURLs(1))[0]
	c.swap(2, server.PreviousRelease(t))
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

func TestRevertInterruptedInCheck(t *testing.T) {
	c := newCluster(t, 3)
	c.swapAll(c.ours)
	c.put(0, "key", "value")
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		code, out := c.try("revert", "--dry-run", c.path(0, ""))
		assert.Zero(t, code, out)
	}, hangTimeout, 100*time.Millisecond)
	// The check waits for a member that is paused.
	require.NoError(t, c.members[2].Signal(syscall.SIGSTOP))
	command := exec.Command(c.ours, "revert", c.path(0, ""))
	require.NoError(t, command.Start())
	require.Eventually(t, func() bool { return strings.Contains(c.log(0), "checking whether all members") }, hangTimeout, time.Millisecond)
	require.NoError(t, command.Process.Signal(syscall.SIGTERM))
	require.Error(t, command.Wait())
	require.NoError(t, c.members[2].Signal(syscall.SIGCONT))
	require.Eventually(t, func() bool { return strings.Contains(c.log(0), "cannot return to etcd") }, hangTimeout, 50*time.Millisecond)
	c.put(0, "still", "ours")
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

func TestRevertNamesQuotas(t *testing.T) {
	c := newCluster(t, 1, "--quota-backend-bytes=500000")
	c.swapAll(c.ours)
	quota := func(args ...string) string {
		return c.run(0, append([]string{"quota", "--endpoints=" + c.members[0].Endpoint()}, args...)...)
	}
	c.put(0, "/registry/pods/n/p", strings.Repeat("v", 390_000))
	quota("set", "default", "1Mi")
	for _, args := range [][]string{{"revert", "--dry-run"}, {"revert"}} {
		out := c.run(0, append(args, c.path(0, ""))...)
		require.Contains(t, out, "pebbledash quota set default 1048576\n")
		require.Contains(t, out, "give etcd a higher --quota-backend-bytes")
	}

	t.Log("The quotas outlast an etcd that writes nothing.")
	c.members[0].Config().Args = nil
	c.swapAll(c.etcd)
	c.swapAll(c.ours)
	require.Contains(t, quota("list"), "command")
	c.stop(0)
	require.Contains(t, c.run(0, "revert", c.path(0, "")), "pebbledash quota set default 1048576\n")

	c.swapAll(c.etcd)
	c.put(0, "/registry/pods/n/q", strings.Repeat("v", 900_000))
	c.swapAll(c.ours)
	require.NotContains(t, quota("list"), "command")
	require.Contains(t, c.log(0), "dropping the stored quotas")
}
