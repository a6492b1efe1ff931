package cli

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/backupcmd"
	"github.com/pebbledash/pebbledash/storage/member"
)

// snapshotOf36 returns the path of a snapshot taken from etcd 3.6.
func snapshotOf36(t *testing.T) string {
	t.Helper()
	f, err := os.Open("../../../../storage/member/testdata/etcd/etcd-v3.6.16.db.gz")
	require.NoError(t, err)
	z, err := gzip.NewReader(f)
	require.NoError(t, err)
	content, err := io.ReadAll(z)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	path := filepath.Join(t.TempDir(), "db")
	require.NoError(t, os.WriteFile(path, content, 0o600))
	return path
}

// TestSnapshotStatus writes a status in all formats. The conformance tests compare the output with etcdutl's.
func TestSnapshotStatus(t *testing.T) {
	path := snapshotOf36(t)
	outputs := map[string]string{}
	for format := range backupcmd.StatusFormats {
		code, stdout, stderr := runMain(t, nil, "snapshot", "status", path, "-w", format)
		require.Equal(t, 0, code, stderr)
		outputs[format] = stdout
	}
	fields := strings.Split(strings.TrimSpace(outputs["simple"]), ", ")
	require.Len(t, fields, 5)
	require.Equal(t, "69", fields[1])
	require.Contains(t, outputs["json"], `"revision":69,`)
	require.Contains(t, outputs["fields"], "\"Revision\" : 69\n")
	lines := strings.Split(strings.TrimSpace(outputs["table"]), "\n")
	require.Len(t, lines, 5)
	for _, f := range fields {
		require.Contains(t, lines[3], " "+f+" ")
	}
	width := len([]rune(lines[0]))
	for _, line := range lines {
		require.Len(t, []rune(line), width)
	}
}

// TestSnapshotRestoreCommand restores a file. Wrong arguments are refused before anything is
// created.
func TestSnapshotRestoreCommand(t *testing.T) {
	path := snapshotOf36(t)
	damaged := filepath.Join(t.TempDir(), "damaged")
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	content[5000] ^= 1
	require.NoError(t, os.WriteFile(damaged, content, 0o600))
	dir := filepath.Join(t.TempDir(), "data")
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{path, "--bump-revision=5"}, exitUsage, "must be set together"},
		{[]string{path, "--mark-compacted"}, exitUsage, "must be set together"},
		{[]string{path, "--bump-revision=18446744073709551615", "--mark-compacted"}, exitUsage, "too large"},
		{[]string{path, path}, exitUsage, "but got 2"},
		{[]string{}, exitUsage, "but got 0"},
		{[]string{path, "--resource-groups=?"}, exitFailed, "resource-groups"},
		{[]string{path + "x"}, exitFailed, "no such file"},
		{[]string{damaged}, exitFailed, "damaged"},
		{[]string{damaged}, exitFailed, "--skip-hash-check"},
	} {
		code, stdout, stderr := runMain(t, nil, append([]string{"snapshot", "restore", "--data-dir=" + dir}, c.args...)...)
		require.Equal(t, c.code, code, "%v: %s", c.args, stderr)
		require.Contains(t, stderr, c.want)
		require.Empty(t, stdout)
		require.NoDirExists(t, dir)
	}

	code, stdout, stderr := runMain(t, nil, "snapshot", "restore", path, "--data-dir="+dir, "--wal-dir="+dir+"/member/wal",
		"--bump-revision=1000", "--mark-compacted")
	require.Equal(t, 0, code, stderr)
	require.Contains(t, stdout, "revision 1069, compacted at 1069, ")
	require.Contains(t, stdout, " 1 leases\n")
	holds, err := member.HoldsMember(dir)
	require.NoError(t, err)
	require.True(t, holds)
	code, _, stderr = runMain(t, nil, "snapshot", "restore", path, "--data-dir="+dir)
	require.Equal(t, exitFailed, code)
	require.Contains(t, stderr, "is not empty")
}

// A restore accepts the same lists of peer URLs as the server.
func TestRestorePeerURLs(t *testing.T) {
	path := snapshotOf36(t)
	restore := func(urls string) (int, string, string) {
		return runMain(t, nil, "snapshot", "restore", path, "--data-dir="+t.TempDir()+"/data", "--initial-advertise-peer-urls="+urls)
	}
	code, _, stderr := restore("http://localhost:2380, ,http://localhost:2380,")
	require.Zero(t, code, stderr)
	for urls, want := range map[string]string{",": "no valid URLs given", "localhost": "URL scheme must be"} {
		code, _, stderr = restore(urls)
		require.Equal(t, exitFailed, code)
		require.Contains(t, stderr, "--initial-advertise-peer-urls: "+want)
	}
}

func TestRestoreSkipsExisting(t *testing.T) {
	path := snapshotOf36(t)
	dir := filepath.Join(t.TempDir(), "data")
	restore := func(file string) (int, string, string) {
		return runMain(t, nil, "snapshot", "restore", file, "--data-dir="+dir+"/", "--skip-existing")
	}
	// Files that do not belong to a member are kept.
	stray := filepath.Join(dir, "notes")
	require.NoError(t, os.Mkdir(dir, 0o700))
	require.NoError(t, os.WriteFile(stray, nil, 0o600))
	code, _, _ := restore(path)
	require.Equal(t, exitFailed, code)
	require.NoError(t, os.Remove(stray))

	// While one restore is running, a second restore must fail and delete nothing. After the first is killed, a new
	// restore cleans up the leftover files.
	kill, err := backupcmd.EmptyAndLock(dir + backupcmd.RestoringSuffix)
	require.NoError(t, err)
	require.NoError(t, os.Mkdir(dir+backupcmd.RestoringSuffix+"/state", 0o700))
	_, _, stderr := restore(path)
	require.Contains(t, stderr, "another restore is writing")
	require.DirExists(t, dir+backupcmd.RestoringSuffix+"/state")
	kill()
	code, stdout, stderr := restore(path)
	require.Zero(t, code, stderr)
	require.Contains(t, stdout, "revision 69,")
	require.NoDirExists(t, dir+backupcmd.RestoringSuffix)

	code, stdout, stderr = restore(path + "-is-gone")
	require.Zero(t, code, stderr)
	require.Equal(t, "skipping the restore: "+dir+" already contains a member's data\n", stdout)
}

// A data directory that is a link to another disk stays a link, even while that disk is not mounted.
func TestRestoreSkipsExistingThroughLink(t *testing.T) {
	path := snapshotOf36(t)
	link := filepath.Join(t.TempDir(), "data")
	target := filepath.Join(t.TempDir(), "data")
	args := []string{"snapshot", "restore", path, "--data-dir=" + link, "--wal-dir=" + link + "/member/wal", "--skip-existing"}
	require.NoError(t, os.Symlink(target, link))
	code, _, stderr := runMain(t, nil, args...)
	require.Equal(t, exitFailed, code, stderr)

	require.NoError(t, os.Mkdir(target, 0o700))
	code, _, stderr = runMain(t, nil, "snapshot", "restore", path+"-is-gone", "--data-dir="+link, "--skip-existing")
	require.Equal(t, exitFailed, code, stderr)
	require.DirExists(t, target, "a failed restore must not break the link")
	code, _, stderr = runMain(t, nil, args...)
	require.Zero(t, code, stderr)
	for _, dir := range []string{link, target} {
		holds, err := member.HoldsMember(dir)
		require.NoError(t, err)
		require.True(t, holds, dir)
	}
}

// One of --data-dir and --wal-dir may be absolute while the other is relative.
func TestRestoreWithMixedPaths(t *testing.T) {
	path := snapshotOf36(t)
	dir := t.TempDir()
	t.Chdir(dir)
	for _, c := range []struct {
		data, wal, skip string
		want            int
	}{
		{"a", dir + "/a/wal", "false", 0},
		{dir + "/b", "b/wal", "true", 0},
		{"c", dir + "/wal-c", "false", 0},
		{dir + "/d", "wal-d", "true", 0},
	} {
		code, _, stderr := runMain(t, nil, "snapshot", "restore", path, "--data-dir="+c.data, "--wal-dir="+c.wal, "--skip-existing="+c.skip)
		require.Equal(t, c.want, code, "%v: %s", c, stderr)
	}
}

// A restore that cannot use --data-dir must not change anything there.
func TestRestoreLeavesUnusableDataDirUnchanged(t *testing.T) {
	path := snapshotOf36(t)
	dir := t.TempDir()
	restore := func(to string) string {
		_, _, stderr := runMain(t, nil, "snapshot", "restore", path, "--data-dir="+dir+to)
		return stderr
	}
	require.NoError(t, os.Symlink(dir+"/unmounted/disk", dir+"/link"))
	for _, to := range []string{"/link", "/link/below/data"} {
		require.Contains(t, restore(to), "/link is a broken symbolic link")
		_, err := os.Readlink(dir + "/link")
		require.NoError(t, err)
	}
	restore("/data")
	require.Contains(t, restore("/missing/../data"), "is not empty")
}

// The database of a running etcd is locked. Reading it must fail, not wait forever.
func TestSnapshotInUse(t *testing.T) {
	path := snapshotOf36(t)
	held, err := os.Open(path)
	require.NoError(t, err)
	defer func() { require.NoError(t, held.Close()) }()
	require.NoError(t, syscall.Flock(int(held.Fd()), syscall.LOCK_EX))
	_, _, stderr := runMain(t, nil, "snapshot", "status", path)
	require.Contains(t, stderr, "another process has locked")
}

func TestRestoreWithoutTemporaryDirectory(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir+"/missing")
	code, _, stderr := runMain(t, nil, "snapshot", "restore",
		"../../../../storage/member/testdata/etcd/etcd-v3.6.16.db.gz", "--data-dir="+dir+"/data")
	require.Equal(t, exitFailed, code)
	require.Contains(t, stderr, "set TMPDIR")
}
