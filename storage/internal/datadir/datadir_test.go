package datadir

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
)

// testIdentity is the identity of a first start with the default flags.
var testIdentity = identity.Identity{
	Name: "default", ClusterID: 0xcdf818194e3a8c32, MemberID: 0x8e9e05c52164694d,
	Routes: "etcd-prefix=/registry core=1 pods=2:/registry/pods,/registry/pods/",
	Voters: []identity.InitialMember{{ID: 0x8e9e05c52164694d, Name: "default", PeerURLs: []string{"http://localhost:2380"}}},
}

const testDir = "/var/lib/pebbledash"

// testVersion is the VERSION file of testIdentity.
const testVersion = `{
  "format": 1,
  "cluster_id": "cdf818194e3a8c32",
  "member_id": "8e9e05c52164694d",
  "name": "default",
  "created_by": "1.2.3",
  "routes": "etcd-prefix=/registry core=1 pods=2:/registry/pods,/registry/pods/",
  "joined": false,
  "voters": [
    {
      "id": "8e9e05c52164694d",
      "name": "default",
      "peer_urls": [
        "http://localhost:2380"
      ]
    }
  ],
  "crc32c": "46bebc5b"
}
`

func openAndBind(fsys engine.FS, dir string, want identity.Identity) (d *Dir, created bool, err error) {
	d, err = Open(Config{Dir: dir, FS: fsys})
	if err != nil {
		return nil, false, err
	}
	_, isOld := d.Identity()
	if err := d.Bind(want, "1.2.3"); err != nil {
		_ = d.Close()
		return nil, false, err
	}
	return d, !isOld, nil
}

func writeFile(t *testing.T, fsys engine.FS, content string, elem ...string) {
	t.Helper()
	path := fsys.PathJoin(elem...)
	require.NoError(t, fsys.MkdirAll(fsys.PathDir(path), 0o755))
	f, err := fsys.Create(path, diskWriteCategory)
	require.NoError(t, err)
	_, err = f.Write([]byte(content))
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

func TestDataDir(t *testing.T) {
	fsys := engine.NewMem()
	d, err := Open(Config{Dir: testDir, FS: fsys})
	require.NoError(t, err)
	_, ok := d.Identity()
	require.False(t, ok)
	require.Empty(t, d.CreatedBy())

	err = d.Bind(identity.Identity{Name: "default", ClusterID: 1}, "1.2.3")
	require.EqualError(t, err, "cannot initialize data directory /var/lib/pebbledash: the member's name, ID or cluster ID is missing")
	err = d.Bind(identity.Identity{Name: "caf\xe9", ClusterID: 1, MemberID: 2, Routes: "core=1", Joined: true}, "1.2.3")
	require.EqualError(t, err, `cannot create data directory /var/lib/pebbledash: `+
		`cannot write the VERSION file: a member name is not valid UTF-8, or the list of members is too long`)
	require.NoError(t, d.Bind(testIdentity, "1.2.3"))
	id, ok := d.Identity()
	require.True(t, ok)
	require.Equal(t, testIdentity, id)
	// The directory is now bound, and refuses other routes.
	err = d.Bind(identity.Identity{Routes: "core=1"}, "1.2.3")
	require.Error(t, err)
	require.NoError(t, d.Close())

	names, err := fsys.List(testDir)
	require.NoError(t, err)
	slices.Sort(names)
	require.Equal(t, []string{"LOCK", "VERSION", "member", "raft", "state"}, names)
	content, err := d.ReadFile(versionName)
	require.NoError(t, err)
	// The first release writes format 1.
	want := strings.NewReplacer(`"format": 1`, `"format": 7`, "46bebc5b", "004bdd75").Replace(testVersion)
	require.Equal(t, strings.Split(want, "\n"), strings.Split(string(content), "\n"))

	// Foreign files that appear later are ignored.
	writeFile(t, fsys, "x", testDir, "notes.txt")
	files, there, err := d.LogFiles()
	require.NoError(t, err)
	require.True(t, there)
	require.Equal(t, "/var/lib/pebbledash/raft", files)
	writeFile(t, fsys, "x", files, "000001.log")
	writeFile(t, fsys, "x", d.StateDir(), "000001.sst")

	d, created, err := openAndBind(fsys, testDir, identity.Identity{})
	require.NoError(t, err)
	require.False(t, created)
	id, ok = d.Identity()
	require.True(t, ok)
	require.Equal(t, testIdentity, id)
	require.Equal(t, "1.2.3", d.CreatedBy())
	require.Equal(t, "/var/lib/pebbledash/log", d.LogDir())
	require.Equal(t, "/var/lib/pebbledash/state", d.StateDir())
	require.NoError(t, d.Close())

	for _, want := range []identity.Identity{
		testIdentity,
		// On a restart, the initial members need not match the stored ones.
		{Routes: testIdentity.Routes, Joined: true},
		{Voters: []identity.InitialMember{{ID: 7, Name: "x"}}},
	} {
		d, _, err = openAndBind(fsys, testDir, want)
		require.NoError(t, err)
		require.NoError(t, d.Close())
	}
	_, err = Open(Config{})
	require.EqualError(t, err, "no data directory specified")
}

// TestDataDirRoutes checks that the routes cannot be changed after the first start.
func TestDataDirRoutes(t *testing.T) {
	fsys := engine.NewMem()
	d, _, err := openAndBind(fsys, testDir, testIdentity)
	require.NoError(t, err)
	require.NoError(t, d.Close())
	_, _, err = openAndBind(fsys, testDir, identity.Identity{Routes: "core=1"})
	require.EqualError(t, err, "data directory /var/lib/pebbledash was created with a different --resource-groups or --etcd-prefix "+
		`(stored: "etcd-prefix=/registry core=1 pods=2:/registry/pods,/registry/pods/"; flags: "core=1"): `+
		`set the flags to the stored values, or create a new cluster with "pebbledash snapshot restore"`)
}

// The identity survives a restart. The test covers a founder of a three-member cluster, and a member that
// joined later.
func TestDataDirVoters(t *testing.T) {
	three, err := identity.ParseInitialCluster("c=http://10.0.0.3:2380,a=http://10.0.0.1:2380,b=https://[::1]:1,b=unix:///run/b&<c>", "token")
	require.NoError(t, err)
	for _, want := range []identity.Identity{
		{Name: "b", ClusterID: three.ID, MemberID: three.Members[1].ID, Routes: "core=1", Voters: three.Members},
		{Name: "b", ClusterID: 7, MemberID: 8, Routes: "core=1", Joined: true, Voters: nil},
	} {
		fsys := engine.NewMem()
		d, created, err := openAndBind(fsys, testDir, want)
		require.NoError(t, err)
		require.True(t, created)
		require.NoError(t, d.Close())
		d, _, err = openAndBind(fsys, testDir, identity.Identity{})
		require.NoError(t, err)
		got, _ := d.Identity()
		require.Equal(t, want, got)
		require.NoError(t, d.Close())
	}
}

// Each of these directories is refused, and stays untouched.
func TestDataDirRefuses(t *testing.T) {
	version := func(change ...string) string { return strings.NewReplacer(change...).Replace(testVersion) }
	for _, c := range []struct {
		name, want string
		files      map[string]string
	}{
		{
			"etcd", "/var/lib/pebbledash is the data directory of an etcd member: to convert it, start Pebbledash in place of etcd on all members",
			map[string]string{"member/snap/db": "x"},
		},
		{"etcd's WAL", "of an etcd member", map[string]string{"member/wal/0.tmp": ""}},
		{"etcd's WAL beside others' files", "of an etcd member", map[string]string{"config": "x", "member/wal/0-0.wal": ""}},
		{
			"a log without VERSION", "cannot open data directory /var/lib/pebbledash: the VERSION file is missing, but log/ contains data (000002.log); to begin without that data, move the directory away",
			map[string]string{"log/000002.log": "", "VERSION.tmp": testVersion},
		},
		{
			"a home directory", "/var/lib/pebbledash contains many unrelated files (f0, f1, f10, f2, f3 and 6 more), so it is probably the wrong directory: use a dedicated data directory, such as /var/lib/pebbledash/pebbledash",
			foreignFiles(11),
		},
		{"others' checkpoints", "checkpoints/ contains data (epoch-1)", map[string]string{"checkpoints/epoch-1": ""}},
		{"a state without VERSION", "state/ contains data", map[string]string{"state/MANIFEST-000001": ""}},
		{"a file in place of a directory", "not a directory", map[string]string{"log": ""}},
		{
			"the log is gone", "/var/lib/pebbledash is damaged: it is missing the subdirectory log/",
			map[string]string{"VERSION": testVersion, "state/x": ""},
		},
		{"the log files are gone", "is missing the subdirectory raft/", map[string]string{"VERSION": version(`"format": 1`, `"format": 6`, "46bebc5b", "1e9db2f8"), "state/x": ""}},
		{"the log files are gone, and log/ is a mount point", "is missing the subdirectory raft/", map[string]string{"VERSION": version(`"format": 1`, `"format": 6`, "46bebc5b", "1e9db2f8"), "state/x": "", "log/lost+found/x": ""}},
		{"the state is gone", "is missing the subdirectory state/", map[string]string{"VERSION": testVersion, "log/x": ""}},
		{
			"newer", `refusing to open data directory /var/lib/pebbledash: the data was written by a newer Pebbledash (got format level 99, want at most 7; the directory was created by version "9.9.9"); upgrade the binary`,
			map[string]string{"VERSION": `{"format": 99, "created_by": "9.9.9", "cluster_id": 17, "shape": "round"}`},
		},
		{"empty VERSION", "/var/lib/pebbledash/VERSION is damaged: unexpected end of JSON input", map[string]string{"VERSION": ""}},
		{"not JSON", "invalid character", map[string]string{"VERSION": "v3\n"}},
		{"a number", "cannot unmarshal", map[string]string{"VERSION": "3.5\n"}},
		{"not an object", "cannot unmarshal", map[string]string{"VERSION": "[]"}},
		{"cut off", "unexpected end of JSON input", map[string]string{"VERSION": testVersion[:90]}},
		{"more after it", "invalid character", map[string]string{"VERSION": testVersion + testVersion}},
		{"too long", "the file exceeds the size limit of 65536 bytes", map[string]string{"VERSION": testVersion + strings.Repeat(" ", 1<<16)}},
		{"no format", "invalid format level 0", map[string]string{"VERSION": "{}"}},
		{"format below", "format level -1", map[string]string{"VERSION": version(`"format": 1`, `"format": -1`)}},
		{"unknown field", `unknown field "shape"`, map[string]string{"VERSION": version("{", `{"shape": "round",`)}},
		{"another member", `stored "46bebc5b", computed "bf45474a"`, map[string]string{"VERSION": version("4694d", "4694e")}},
		{"no checksum", `the file's checksum is wrong: stored ""`, map[string]string{"VERSION": version("46bebc5b", "")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			fsys := engine.NewMem()
			for name, content := range c.files {
				writeFile(t, fsys, content, testDir, name)
			}
			before := fsys.String()
			_, err := Open(Config{Dir: testDir, FS: fsys})
			require.ErrorContains(t, err, c.want)
			require.NotErrorIs(t, err, ErrLocked)
			require.Equal(t, before, fsys.String())
		})
	}
}

// foreignFiles returns n files that do not belong to Pebbledash.
func foreignFiles(n int) map[string]string {
	files := map[string]string{}
	for i := range n {
		files[fmt.Sprintf("f%d", i)] = ""
	}
	return files
}

// Foreign files in a data directory do not prevent a start, and are not deleted.
func TestDataDirWithForeignFiles(t *testing.T) {
	fsys := engine.NewMem()
	others := []string{
		"config", "name", "new_member_envs", "revision.json", ".gitkeep", "lost+found/x", "member/.gitkeep",
		"member/wal/lost+found/x", "member/snap/.gitkeep", "backups/monday",
	}
	for _, name := range others {
		writeFile(t, fsys, "theirs", testDir, name)
	}
	d, created, err := openAndBind(fsys, testDir, testIdentity)
	require.NoError(t, err)
	require.True(t, created)
	require.NoError(t, d.Close())
	for _, name := range others {
		_, err := fsys.Stat(fsys.PathJoin(testDir, name))
		require.NoError(t, err, name)
	}
	d, created, err = openAndBind(fsys, testDir, testIdentity)
	require.NoError(t, err)
	require.False(t, created)
	require.NoError(t, d.Close())
}

// A VERSION file is refused if its identity is invalid, even if its checksum is correct. Bind also refuses to
// give such an identity to a new directory.
func TestVersionWithoutIdentity(t *testing.T) {
	good, err := decodeVersion([]byte(testVersion), group.NewestFormats)
	require.NoError(t, err)
	for _, c := range []struct {
		want   string
		change func(*versionJSON)
	}{
		{"the member's name, ID or cluster ID is missing", func(j *versionJSON) { j.Name = "" }},
		{"the member's name, ID or cluster ID is missing", func(j *versionJSON) { j.ClusterID = "0" }},
		{"invalid syntax", func(j *versionJSON) { j.ClusterID = "" }},
		{"invalid syntax", func(j *versionJSON) { j.MemberID = "xyz" }},
		{"invalid syntax", func(j *versionJSON) { j.MemberID = "-1" }},
		{"the table that assigns keys to raft groups is missing", func(j *versionJSON) { j.Routes = "" }},
		{`cannot parse the key-to-group assignment "pods"`, func(j *versionJSON) { j.Routes = "pods" }},
		{"both founded and joined", func(j *versionJSON) { j.Joined = true }},
		{"the list of initial members lacks this member", func(j *versionJSON) { j.Voters = nil }},
		{"the list of initial members lacks this member", func(j *versionJSON) { j.Voters[0].ID = "1" }},
		{"the list of initial members lacks this member", func(j *versionJSON) { j.Voters[0].Name = "other" }},
		{"the list of initial members is invalid: IDs must be unique and non-zero, and names must be unique, non-empty and sorted", func(j *versionJSON) { j.Voters[0].ID = "0" }},
		{"the list of initial members is invalid: IDs must be unique and non-zero, and names must be unique, non-empty and sorted", func(j *versionJSON) { j.Voters = append(j.Voters, j.Voters[0]) }},
		{"the list of initial members is invalid: IDs must be unique and non-zero, and names must be unique, non-empty and sorted", func(j *versionJSON) {
			j.Voters = append(j.Voters, voterJSON{"2", "a", []string{"http://a:1"}})
		}},
		{"invalid syntax", func(j *versionJSON) { j.Voters[0].ID = "" }},
		{"the peer URLs of member \"default\" are invalid or unsorted", func(j *versionJSON) { j.Voters[0].PeerURLs = nil }},
		{"are invalid or unsorted", func(j *versionJSON) { j.Voters[0].PeerURLs = []string{"http://b:1", "http://a:1"} }},
		{"are invalid or unsorted", func(j *versionJSON) { j.Voters[0].PeerURLs = []string{"ftp://b:1"} }},
	} {
		var j versionJSON
		require.NoError(t, json.Unmarshal(good.encode(), &j))
		c.change(&j)
		j.CRC32C = j.checksum()
		_, err := decodeVersion(j.encode(), group.NewestFormats)
		require.ErrorContains(t, err, c.want)
		if id, _ := j.identity(); id.Name != "" {
			_, _, err = openAndBind(engine.NewMem(), testDir, id)
			require.ErrorContains(t, err, "cannot initialize data directory /var/lib/pebbledash: ")
			require.ErrorContains(t, err, c.want)
		}
	}
}

// Whitespace does not matter, because an operator may have reformatted the file.
func TestVersionReformatted(t *testing.T) {
	v, err := decodeVersion([]byte(strings.ReplaceAll(testVersion, "\n", "\r\n\t")), group.NewestFormats)
	require.NoError(t, err)
	require.Equal(t, testIdentity, v.identity)
}

func FuzzDecodeVersion(f *testing.F) {
	f.Add([]byte(testVersion))
	f.Add([]byte(`{"format":2}`))
	f.Fuzz(func(t *testing.T, content []byte) {
		v, err := decodeVersion(content, group.NewestFormats)
		if err != nil {
			return
		}
		again, err := decodeVersion(v.encode(), group.NewestFormats)
		require.NoError(t, err)
		require.Equal(t, v, again)
	})
}

// The leftovers of a crash during creation do not prevent a start.
func TestDataDirLeftovers(t *testing.T) {
	for _, files := range [][]string{
		{},
		{"LOCK"},
		{"LOCK", "LOCK.pid", "VERSION.tmp"},
		{"lost+found/x"},
	} {
		fsys := engine.NewMem()
		require.NoError(t, fsys.MkdirAll(testDir+"/log", 0o700))
		for _, name := range files {
			writeFile(t, fsys, "{", testDir, name)
		}
		d, created, err := openAndBind(fsys, testDir, testIdentity)
		require.NoError(t, err)
		require.True(t, created)
		require.False(t, d.Exists(d.Path(tempName)))
		require.NoError(t, d.Close())
	}
}

// If Stat fails on the directory of the log files, LogFiles must return the error instead of assuming that the
// directory exists.
func TestLogFilesAfterFailedStat(t *testing.T) {
	failing := false
	fsys := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if failing && op.Kind == errorfs.OpStat && op.Path == testDir+"/"+LogFilesName {
			return errorfs.ErrInjected
		}
		return nil
	}))
	d, _, err := openAndBind(fsys, testDir, testIdentity)
	require.NoError(t, err)
	failing = true
	_, there, err := d.LogFiles()
	require.ErrorIs(t, err, errorfs.ErrInjected)
	require.False(t, there)
	require.NoError(t, d.Close())
}

// TestDataDirCrash cuts the power at each step of creating a data directory. The next start must either begin from
// scratch or find a complete directory. If the creation had finished, the directory must be complete.
func TestDataDirCrash(t *testing.T) {
	type crash struct {
		at  string
		fs  *engine.MemFS
		end bool
	}
	var crashes []crash
	rng := rand.New(rand.NewPCG(1, 2))
	mem := engine.NewCrashableMem()
	cut := func(at string, end bool) {
		for _, percent := range []int{0, 20, 50, 50, 50, 80, 100} {
			c := mem.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rng})
			crashes = append(crashes, crash{fmt.Sprintf("%s, %d%% kept", at, percent), c, end})
		}
	}
	ops := 0
	faulty := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		ops++
		cut(fmt.Sprintf("before operation %d on %s", ops, op.Path), false)
		return nil
	}))
	d, _, err := openAndBind(faulty, testDir, testIdentity)
	require.NoError(t, err)
	cut("after Bind", true)
	require.NoError(t, d.Close())
	cut("after Close", true)
	require.Greater(t, ops, 20)

	seen := map[bool]int{}
	for _, c := range crashes {
		d, created, err := openAndBind(c.fs, testDir, testIdentity)
		require.NoError(t, err, c.at)
		require.False(t, created && c.end, c.at)
		seen[created]++
		for _, dir := range []string{d.Path(LogFilesName), d.StateDir()} {
			_, err := c.fs.List(dir)
			require.NoError(t, err, c.at)
		}
		require.NoError(t, d.Close())
		d, created, err = openAndBind(c.fs, testDir, identity.Identity{})
		require.NoError(t, err, c.at)
		require.False(t, created, c.at)
		require.NoError(t, d.Close())
	}
	require.Greater(t, seen[true], 10)
	require.Greater(t, seen[false], 10)
}

// TestDataDirKilled simulates killing a member during its first start, once at each file operation. The second
// start must sync everything that the first start left unsynced, so that the directory survives a power loss.
func TestDataDirKilled(t *testing.T) {
	for last := 0; ; last++ {
		mem := engine.NewCrashableMem()
		ops := 0
		_, _, err := openAndBind(engine.WrapFaulty(mem, errorfs.InjectorFunc(func(errorfs.Op) error {
			if ops++; ops > last {
				return errorfs.ErrInjected
			}
			return nil
		})), testDir, testIdentity)
		if err == nil {
			require.Greater(t, last, 20)
			return
		}
		d, _, err := openAndBind(mem, testDir, testIdentity)
		require.NoError(t, err, "killed after operation %d", last)
		require.NoError(t, d.Close())
		d, created, err := openAndBind(mem.CrashClone(engine.CrashCloneCfg{}), testDir, testIdentity)
		require.NoError(t, err, "killed after operation %d", last)
		require.False(t, created, "the directory is gone: killed after operation %d", last)
		require.NoError(t, d.Close())
	}
}

// TestDataDirWithUnsyncableParent checks that the data directory opens even if a parent directory cannot be synced. The
// exception is an I/O error, which Open must return.
func TestDataDirWithUnsyncableParent(t *testing.T) {
	mem := engine.NewMem()
	require.NoError(t, mem.MkdirAll(testDir, 0o700))
	for _, refusal := range []error{syscall.EACCES, syscall.EINVAL, syscall.EROFS, syscall.ENOTSUP, syscall.EIO} {
		d, err := Open(Config{Dir: testDir, FS: engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpOpenDir && op.Path == "/var" {
				return refusal
			}
			return nil
		}))})
		if errors.Is(refusal, syscall.EIO) {
			require.ErrorIs(t, err, refusal)
			continue
		}
		require.NoError(t, err)
		require.NoError(t, d.Close())
	}
}

// TestDataDirFaults makes each operation fail in turn. The error is returned, the lock is released, and the next
// attempt succeeds.
func TestDataDirFaults(t *testing.T) {
	for fail := 1; ; fail++ {
		mem := engine.NewMem()
		ops := 0
		failed := ""
		faulty := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			// Do not fail the closing of a file, because the caller cannot handle that error.
			if op.Kind == errorfs.OpFileClose {
				return nil
			}
			if ops++; ops == fail {
				failed = fmt.Sprint(op.Kind, " ", op.Path)
				return errorfs.ErrInjected
			}
			return nil
		}))
		d, _, err := openAndBind(faulty, testDir, testIdentity)
		if err == nil {
			require.NoError(t, d.Close())
			if ops < fail {
				require.Greater(t, fail, 15)
				return
			}
		}
		d, _, err = openAndBind(mem, testDir, testIdentity)
		require.NoError(t, err, "after a failure of operation %d, %s", fail, failed)
		require.NoError(t, d.Close())
	}
}

func TestDataDirLockedBySameProcess(t *testing.T) {
	for _, fsys := range []engine.FS{engine.NewMem(), engine.OSFS()} {
		dir := filepath.Join(t.TempDir(), "a", "b")
		d, _, err := openAndBind(fsys, dir, testIdentity)
		require.NoError(t, err)
		_, _, err = openAndBind(fsys, dir, testIdentity)
		require.ErrorIs(t, err, ErrLocked)
		require.ErrorContains(t, err, fmt.Sprintf("data directory is in use: %s is locked by process %d on host ", dir, os.Getpid()))

		// The error must also be clear if LOCK.pid is missing.
		require.NoError(t, d.fs.Remove(d.Path(holderName)))
		_, _, err = openAndBind(fsys, dir, testIdentity)
		require.ErrorContains(t, err, "is locked by another process")
		writeFile(t, fsys, "-5 \n", dir, holderName)
		_, _, err = openAndBind(fsys, dir, testIdentity)
		require.ErrorContains(t, err, "is locked by another process")

		// The refused attempts have not broken the lock.
		require.NoError(t, d.Close())
		d, _, err = openAndBind(fsys, dir, testIdentity)
		require.NoError(t, err)
		require.NoError(t, d.Close())
	}
}

// TestDataDirLockedByOtherProcess checks that the directory is locked while another process has it open, and is
// unlocked when that process is killed.
func TestDataDirLockedByOtherProcess(t *testing.T) {
	const variable = "PEBBLEDASH_TEST_DATA_DIR"
	if dir := os.Getenv(variable); dir != "" {
		_, _, err := openAndBind(nil, dir, testIdentity)
		fmt.Fprintln(os.Stderr, "opened:", err)
		_, _ = os.Stdin.Read(make([]byte, 1))
		return
	}
	dir := t.TempDir()
	other := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestDataDirLockedByOtherProcess$")
	other.Env = append(os.Environ(), variable+"="+dir)
	_, err := other.StdinPipe()
	require.NoError(t, err)
	output, err := other.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, other.Start())
	line, err := bufio.NewReader(output).ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "opened: <nil>\n", line)

	_, _, err = openAndBind(nil, dir, testIdentity)
	require.ErrorIs(t, err, ErrLocked)
	require.ErrorContains(t, err, fmt.Sprintf("%s is locked by process %d on host ", dir, other.Process.Pid))

	require.NoError(t, other.Process.Signal(syscall.SIGKILL))
	require.Error(t, other.Wait())
	d, created, err := openAndBind(nil, dir, testIdentity)
	require.NoError(t, err)
	require.False(t, created)
	require.NoError(t, d.Close())
}

func TestDataDirModes(t *testing.T) {
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	parent := t.TempDir()
	dir := filepath.Join(parent, "etcd")
	for range 2 {
		d, err := Open(Config{Dir: dir, Logger: logger})
		require.NoError(t, err)
		err = d.Bind(testIdentity, "1.2.3")
		require.NoError(t, err)
		for _, path := range []string{dir, d.Path(LogFilesName), d.StateDir()} {
			info, err := os.Stat(path)
			require.NoError(t, err)
			require.Equal(t, fs.FileMode(0o700), info.Mode().Perm(), path)
		}
		require.NoError(t, d.Close())
	}
	require.Empty(t, log.String())

	require.NoError(t, os.Chmod(dir, 0o750))
	d, err := Open(Config{Dir: dir, Logger: logger})
	require.NoError(t, err)
	require.NoError(t, d.Close())
	require.Contains(t, log.String(), "level=WARN")
	require.Contains(t, log.String(), "mode=0750")

	// The error names the file that is in the way.
	file := filepath.Join(parent, "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	for _, path := range []string{file, filepath.Join(file, "below")} {
		_, err = Open(Config{Dir: path})
		require.ErrorContains(t, err, "cannot read data directory "+path)
		require.NotErrorIs(t, err, ErrLocked)
	}
}
