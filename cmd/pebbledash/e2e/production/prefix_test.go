package production

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/pkg/testing/server"
)

func TestAnotherPrefixNeedsNoFlag(t *testing.T) {
	t.Parallel()
	const prefix = "/clusters/prod"
	m := start(t, "--history-retention=24h,secrets#0")
	m.awaitLog("all members support a newer format level")
	m.addPlane(prefix)
	for _, phase := range []string{"running", "restarted"} {
		for _, text := range []string{"old-" + phase, "new-" + phase} {
			m.put(prefix+"/configmaps/shop/settings", object("ConfigMap", "settings", text))
			m.put(prefix+"/secrets/shop/db", object("Secret", "db", text))
		}
		m.compact()
		require.Contains(t, m.run("history", "changes", "-A"), "old-"+phase+" → new-"+phase)
		require.NotContains(t, m.run("history", "versions", "secrets/db", "-n", "shop", "-w", "yaml"), "old-")
		require.Contains(t, m.run("find", "kind:configmaps", phase), "configmaps/settings")
		require.Contains(t, m.page("changed?of=shop&from=1"), "old-"+phase)
		await(t, "the warning", func() bool { return strings.Contains(m.page(""), "raft groups miss the keys below "+prefix) })
		_, err := m.Stop()
		require.NoError(t, err)
		require.NoError(t, m.Restart(t.Context()))
	}
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	require.NoError(t, os.WriteFile(kubeconfig, []byte(`current-context: c
contexts: [{name: c, context: {cluster: c}}]
clusters: [{name: c, cluster: {server: "`+strings.TrimSuffix(m.console, "/console/")+`"}}]
`), 0o600))
	out, _ := exec.CommandContext(t.Context(), target.Path, "history", "changes", "-n", "shop", "--kubeconfig="+kubeconfig, "--etcd-prefix=/registry").CombinedOutput()
	require.Contains(t, string(out), "has the prefix "+prefix)
	m.wantFailure("choose from: "+prefix, "history", "changes", "-A", "--etcd-prefix=/registry")
	m.wantFailure("choose from: "+prefix, "find", "settings", "--etcd-prefix=/typo")

	m.addPlane("/clusters/test")
	m.wantFailure("several control planes", "history", "changes", "-A")
	m.wantFailure("nothing matches", "find", "settings", "--etcd-prefix=/clusters/test")
	m.wantFailure("nothing matches", "find", "db", "restarted", "--etcd-prefix=/clusters")
	require.Contains(t, m.run("history", "versions", prefix+"/configmaps/shop/settings"), "created")
}

func TestRestoreAndMigrateFitTheRoutes(t *testing.T) {
	t.Parallel()
	m := start(t)
	dir := t.TempDir()
	m.addPlane("/kubernetes.io")
	m.wantFailure("start its members with --etcd-prefix=/kubernetes.io", "migrate", "--from="+m.Endpoint(), "--to="+start(t).Endpoint(), "--work-dir="+dir)

	snapshot, err := m.SnapshotWithVersion(t.Context())
	require.NoError(t, err)
	content, err := io.ReadAll(snapshot.Snapshot)
	require.NoError(t, err)
	file := filepath.Join(dir, "snapshot.db")
	data := filepath.Join(dir, "data")
	require.NoError(t, os.WriteFile(file, content, 0o600))
	m.wantFailure("set --etcd-prefix=/kubernetes.io", "snapshot", "restore", file, "--data-dir="+data, "--etcd-prefix=/registry")
	m.run("snapshot", "restore", file, "--data-dir="+data)
	restored := connect(t, server.Run(t, server.Config{Binary: target.Path, DataDir: data}))
	planes, err := historypb.NewControlPlanesClient(restored.ActiveConnection()).List(t.Context(), &historypb.ListControlPlanesRequest{})
	require.NoError(t, err)
	require.Equal(t, "/kubernetes.io", planes.Configured)
}

func TestMigrateRefusesPatternOfParentFolders(t *testing.T) {
	t.Parallel()
	m := start(t)
	m.addPlane("/clusters/a")
	m.wantFailure("raft groups would stay empty", "migrate", "--from="+m.Endpoint(), "--to="+start(t, "--etcd-prefix=/*").Endpoint(), "--work-dir="+t.TempDir())
}
