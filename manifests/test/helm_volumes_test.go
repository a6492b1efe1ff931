package manifests

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// inMountNamespace returns a command that runs a shell script with mounts of its own.
func inMountNamespace(t *testing.T, script string, args ...string) *exec.Cmd {
	t.Helper()
	flags := []string{"--mount"}
	if os.Geteuid() != 0 {
		flags = append(flags, "--map-root-user")
	}
	return exec.CommandContext(t.Context(), "unshare", slices.Concat(flags, []string{"sh", "-c", script, "container"}, args)...)
}

// TestChartReplacesAllVolumes deletes the claim of one pod after the other. As with a local provisioner, each new volume
// is another folder of the node's disk, bound at the same mount point.
func TestChartReplacesAllVolumes(t *testing.T) {
	if out, err := inMountNamespace(t, `mount -n --bind "$1" "$1"`, t.TempDir()).CombinedOutput(); err != nil {
		t.Skipf("needs root or user namespaces: %v: %s", err, out)
	}
	const members = 3
	n := newNode(t)
	n.claims = map[string]string{}
	ctx, cancel := context.WithTimeout(t.Context(), 3*testTimeout)
	defer cancel()

	var running [members]*exec.Cmd
	kill := func(ordinal int) {
		_ = running[ordinal].Process.Kill() // The test's context may already have killed it.
		_ = running[ordinal].Wait()
	}
	startOnNewVolume := func(all *objects, ordinal int) {
		name := fmt.Sprint("pebbledash-", ordinal)
		spec := all.pods[0].spec
		n.claims[name] = t.TempDir()
		running[ordinal] = n.command(spec, spec.Containers[0], name, fmt.Sprint(n.network, 10+ordinal))
		require.NoError(t, running[ordinal].Start())
		t.Cleanup(func() { kill(ordinal) })
	}
	awaitReady := func(ordinal int) {
		require.Eventually(t, func() bool {
			_, err := server.Fetch(ctx, nil, fmt.Sprintf("http://%s%d:2381/readyz", n.network, 10+ordinal))
			return err == nil
		}, testTimeout, 200*time.Millisecond, "pebbledash-%d is not ready", ordinal)
	}

	first := render(t, "pebbledash", "")
	n.issue(first)
	for ordinal := range members {
		startOnNewVolume(first, ordinal)
	}
	for ordinal := range members {
		awaitReady(ordinal)
	}

	// The chart's hook sets this state once the cluster serves.
	founded := render(t, "pebbledash", "clusterState: existing")
	for ordinal := range members {
		client := n.connect(ordinal)
		put, err := client.Put(ctx, fmt.Sprint("/registry/pods/default/", ordinal), "acknowledged")
		require.NoError(t, err)
		kill(ordinal)
		require.NoError(t, os.RemoveAll(n.claims[fmt.Sprint("pebbledash-", ordinal)]))
		startOnNewVolume(founded, ordinal)
		awaitReady(ordinal)

		got, err := client.Get(ctx, "/registry/pods/", clientv3.WithPrefix())
		require.NoError(t, err)
		require.Len(t, got.Kvs, ordinal+1)
		require.NotEqual(t, put.Header.MemberId, got.Header.MemberId, "the member was not repaired")
		require.DirExists(t, n.claims[fmt.Sprint("pebbledash-", ordinal)]+"/data/member")
	}
}
