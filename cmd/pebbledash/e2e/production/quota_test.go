package production

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// startAboveFlagQuota starts a member whose control plane /a fits only its stored quota.
func startAboveFlagQuota(t *testing.T) *member {
	t.Helper()
	m := start(t, "--etcd-prefix=/*", "--control-plane-quota-bytes=100k")
	m.addPlane("/a")
	m.run("quota", "set", "/a", "1Mi")
	m.put("/a/pods/n/p", strings.Repeat("v", 200_000))
	await(t, "the size", func() bool { return strings.Contains(m.run("quota", "list"), " KiB  1.0 MiB") })
	return m
}

func TestQuotaFallsBelowSizeOnlyByForce(t *testing.T) {
	t.Parallel()
	m := startAboveFlagQuota(t)
	m.wantFailure("a quota of 98 KiB would stop its writes", "quota", "unset", "/a")
	m.run("quota", "set", "default", "2Mi")
	m.run("quota", "unset", "/a")
	m.wantFailure("a quota of 98 KiB would stop its writes", "quota", "unset", "default")
	out, err := m.try("quota", "unset", "default", "--force")
	require.NoError(t, err)
	require.Contains(t, out, `run "pebbledash quota set /a SIZE"`)
	m.awaitLog("The quota is below the size of /a")
}

func TestRestoresKeepStoredQuotas(t *testing.T) {
	t.Parallel()
	m := startAboveFlagQuota(t)
	m.run("quota", "set", "group:pods", "5Mi")
	repository := "--repository=" + t.TempDir()
	files := t.TempDir()
	m.run("backup", "create", repository)
	converted := filepath.Join(files, "converted")
	m.run("backup", "restore", "latest", repository, "--to-snapshot="+converted)
	m.run("quota", "set", "/a", "2Mi")
	m.put("/a/pods/n/q", "")
	require.Contains(t, m.run("backup", "create", repository), "incremental")
	stream, err := m.Snapshot(t.Context())
	require.NoError(t, err)
	content, err := io.ReadAll(stream)
	require.NoError(t, err)
	saved := filepath.Join(files, "saved")
	require.NoError(t, os.WriteFile(saved, content, 0o600))

	for _, tc := range []struct {
		quota string
		args  []string
	}{
		{"1.0 MiB", []string{"snapshot", "restore", converted, "--etcd-prefix=/*"}},
		{"2.0 MiB", []string{"snapshot", "restore", saved, "--etcd-prefix=/*", "--bump-revision=1000", "--mark-compacted"}},
		{"2.0 MiB", []string{"backup", "restore", "latest", repository}},
	} {
		_, err := m.Stop()
		require.NoError(t, err)
		require.NoError(t, os.RemoveAll(m.DataDir()))
		m.run(append(tc.args, "--data-dir="+m.DataDir(), "--initial-cluster=default="+m.PeerURL(), "--initial-advertise-peer-urls="+m.PeerURL())...)
		require.NoError(t, m.Restart(t.Context()))
		require.Regexp(t, `/a .* `+tc.quota+` +command`, m.run("quota", "list"), tc.args)
		require.Regexp(t, `group:pods .* 5.0 MiB +command`, m.run("quota", "list"), tc.args)
		m.run("quota", "set", "/a", "3Mi")
	}
}

func TestMigrationNamesQuotasThatItLeavesBehind(t *testing.T) {
	t.Parallel()
	from := startAboveFlagQuota(t)
	to := start(t, "--etcd-prefix=/*", "--control-plane-quota-bytes=100k")
	sides := []string{"--from=" + from.Endpoint(), "--to=" + to.Endpoint()}
	mirror := exec.CommandContext(t.Context(), target.Path, append([]string{"migrate", "--work-dir=" + t.TempDir()}, sides...)...)
	require.NoError(t, mirror.Start())
	t.Cleanup(func() { _ = mirror.Wait() })
	await(t, "the copy", func() bool {
		got, err := to.Get(t.Context(), "/a/pods/n/p")
		return err == nil && got.Count == 1
	})
	out, err := to.try(append([]string{"migrate", "finish"}, sides...)...)
	require.NoError(t, err, out)
	require.Contains(t, out, "pebbledash quota set /a 1048576\n")
}
