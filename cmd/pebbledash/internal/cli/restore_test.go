package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
	"github.com/pebbledash/pebbledash/storage/member"
)

// restoreEnviron returns the variables of the first of two members, and its data directory.
func restoreEnviron(t *testing.T) (environ []string, dir string) {
	t.Helper()
	addrs, err := ports.Free(2)
	require.NoError(t, err)
	dir = filepath.Join(t.TempDir(), "data")
	return []string{
		"ETCD_NAME=a", "ETCD_DATA_DIR=" + dir, "ETCD_WAL_DIR=" + dir + "-wal", "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://" + addrs[0],
		"ETCD_INITIAL_CLUSTER=a=http://" + addrs[0] + ",b=http://" + addrs[1],
	}, dir
}

func TestRestoreOnce(t *testing.T) {
	path := snapshotOf36(t)
	environ, dir := restoreEnviron(t)
	identity := func() member.Identity {
		d, err := member.OpenForInspection(member.DataDirConfig{Dir: dir})
		require.NoError(t, err)
		defer func() { require.NoError(t, d.Close()) }()
		id, _ := d.Identity()
		return id
	}
	run := func(wantCode int, want string, args ...string) {
		t.Helper()
		code, stdout, stderr := runMain(t, environ, append([]string{"restore"}, args...)...)
		require.Equal(t, wantCode, code, stderr)
		require.Contains(t, stdout+stderr, want)
	}
	run(0, "restore --join", path)
	first := identity()
	require.Len(t, first.Voters, 1)
	run(exitFailed, "nothing was changed", path)

	broken := filepath.Join(t.TempDir(), "broken.db")
	require.NoError(t, os.WriteFile(broken, []byte("no snapshot"), 0o600))
	run(exitFailed, "broken.db", broken, "--id=second")
	require.Equal(t, first, identity())

	run(0, "the old data is in", path, "--id=second", "--on=a")
	second := identity()
	require.NotEqual(t, first.ClusterID, second.ClusterID)
	run(0, "nothing was changed", broken, "--id=second", "--on=a")
	require.Equal(t, second, identity())

	run(0, "joins it", broken, "--id=third", "--on=b")
	run(0, "joins it", "--join", "--id=third")
	old, err := filepath.Glob(filepath.Join(dir, "member/stray/*/VERSION"))
	require.NoError(t, err)
	require.Len(t, old, 2)
}

func TestRestoreRefusesOutdatedPeerURL(t *testing.T) {
	environ, dir := restoreEnviron(t)
	environ = append(environ[:len(environ)-1], "ETCD_INITIAL_CLUSTER=a=http://127.0.0.1:1")
	code, _, stderr := runMain(t, environ, "restore", snapshotOf36(t))
	require.Equal(t, exitUsage, code, stderr)
	require.Contains(t, stderr, "present peer URL in both flags")
	require.NoDirExists(t, dir)
}

func TestRestoreOfPromotedMirror(t *testing.T) {
	dir := t.TempDir()
	args := []string{"restore", snapshotOf36(t), "--", "mirror", "--data-dir=" + dir, "--from=http://127.0.0.1:1"}
	code, _, stderr := runMain(t, nil, args...)
	require.Equal(t, exitFailed, code, stderr)
	require.Contains(t, stderr, "holds no promoted mirror")
	require.NoDirExists(t, filepath.Join(dir, "member"))

	require.NoError(t, os.WriteFile(filepath.Join(dir, "MIRROR"), []byte(`{"promoted":true}`), 0o600))
	code, _, stderr = runMain(t, nil, args...)
	require.Zero(t, code, stderr)
	version, err := os.ReadFile(filepath.Join(dir, "member/VERSION"))
	require.NoError(t, err)
	require.Contains(t, string(version), "http://127.0.0.1:2480")
}

// Root must leave no file that the member's user cannot open.
func TestRestoreAsRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	path := snapshotOf36(t)
	for _, setup := range []string{
		"mkdir -p data/member disk && ln -s ../../disk data/member/state && chown -R 1234 .",
		"mkdir data disk && ln -s ../disk data/member && chown -R 1234 .",
		"mkdir -p logs/wal && chown -R 1234 logs",
	} {
		top := t.TempDir()
		shell := func(line string) string {
			cmd := exec.Command("sh", "-c", line)
			cmd.Dir = top
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, string(out))
			return string(out)
		}
		shell(setup)
		code, _, stderr := runMain(t, nil, "restore", path, "--", "--data-dir="+top+"/data", "--wal-dir="+top+"/logs/wal")
		require.Zero(t, code, stderr)
		require.Empty(t, shell("find . -mindepth 1 -uid 0"), setup)
	}
}

func TestRestoreRefusesBadInput(t *testing.T) {
	environ, dir := restoreEnviron(t)
	for line, want := range map[string]string{
		"restore":                                "expected one snapshot file",
		"restore a b":                            "expected one snapshot file",
		"restore --join http://a:2380":           "belong in --peers",
		"restore --join --peers=a":               "--peers",
		"restore --join --at=now":                "cannot be combined",
		"restore --at=":                          "must not be empty",
		"restore a --id=":                        "must not be empty",
		"restore a --name=b":                     `name the member "a"`,
		"restore --join -- --no-such-flag":       "would not start",
		"restore --join -- --force-new-cluster":  "remove that flag",
		"restore a --repository=/var/repository": "works only with --at",
	} {
		code, _, stderr := runMain(t, environ, words(line)...)
		require.Equal(t, exitUsage, code, line)
		require.Contains(t, stderr, want, line)
	}
	require.NoDirExists(t, dir)
}
