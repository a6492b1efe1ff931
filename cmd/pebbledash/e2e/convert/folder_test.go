package convert

import (
	"io"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

// "kubeadm upgrade" copies the data directory. To roll back, it deletes member/, and writes the copy over the rest.
func TestKubeadmRollback(t *testing.T) {
	c := newCluster(t, 1)
	for _, old := range []string{c.etcd, c.ours} {
		c.swapAll(old)
		c.put(0, "before", old)
		want := c.dump(0)
		backup := t.TempDir()
		require.NoError(t, exec.Command("cp", "-r", c.path(0, "")+"/.", backup).Run())
		c.swapAll(c.ours)
		c.put(0, "after", old)
		c.stop(0)
		require.NoError(t, os.RemoveAll(c.path(0, "member")))
		require.NoError(t, exec.Command("cp", "-r", backup+"/.", c.path(0, "")).Run())
		c.swapAll(old)
		c.requireAll(want)
	}
}

func TestSwappedFolder(t *testing.T) {
	c := newCluster(t, 1)
	c.swapAll(c.ours)
	c.put(0, "key", "good")
	want := c.dump(0)
	file := t.TempDir() + "/snapshot"
	require.NoError(t, os.WriteFile(file, must(io.ReadAll(must(c.client(0).Snapshot(c.ctx())))), 0o600))
	swapFolder := func(tool string) {
		c.stop(0)
		dir := t.TempDir()
		out, err := exec.Command(tool, "snapshot", "restore", file, "--data-dir", dir, "--name=m1",
			"--initial-cluster", c.members[0].Config().InitialCluster, "--initial-advertise-peer-urls", c.members[0].Config().PeerURL).CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.NoError(t, os.RemoveAll(c.path(0, "member")))
		require.NoError(t, os.Rename(dir+"/member", c.path(0, "member")))
	}
	for _, tool := range []string{c.ours, server.Peer(t, "etcdutl").Path} {
		c.put(0, "key", "bad")
		swapFolder(tool)
		c.swapAll(c.ours)
		require.Equal(t, asRestored(want), c.restoredDump(0))
	}
}
