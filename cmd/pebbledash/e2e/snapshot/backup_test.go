package snapshot

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pebbledash/pebbledash/pkg/testing/server"
	"github.com/pebbledash/pebbledash/pkg/testing/tcpproxy"
)

// report is the output of "backup create -w json".
type report struct {
	ID         string `json:"id"`
	Revision   int64  `json:"revision"`
	Compacted  int64  `json:"compacted"`
	TotalBytes int64  `json:"total_bytes"`
	NewBytes   int64  `json:"new_bytes"`
}

func backup(t *testing.T, binary, url, repository string, more ...string) (r report) {
	t.Helper()
	out := run(t, binary, append([]string{"backup", "create", "--endpoints=" + url, "--repository=" + repository, "-w", "json"}, more...)...)
	require.NoError(t, json.Unmarshal([]byte(out), &r), out)
	return r
}

// runExpectingFailure runs a command that must fail, and returns its error output.
func runExpectingFailure(t *testing.T, binary string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, args...)
	out, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	require.ErrorAs(t, err, &exit, "%v: %s", args, out)
	require.Positive(t, exit.ExitCode(), "%s", out)
	return string(out)
}

func restoreBackup(t *testing.T, binary, repository, id, dir string, urls []memberURLs, i int, more ...string) {
	t.Helper()
	if len(more) == 0 {
		more = keepRevisions(t, binary)
	}
	run(t, binary, append([]string{
		"backup", "restore", id, "--repository=" + repository, "--data-dir=" + dir, "--name=" + fmt.Sprintf("m%d", i),
		"--initial-cluster=" + initialCluster(urls), "--initial-advertise-peer-urls=" + urls[i].peer,
	}, more...)...)
}

// repositoryFiles returns the content files of a backup repository, with their sizes.
func repositoryFiles(t *testing.T, repository string) map[string]int64 {
	t.Helper()
	files := map[string]int64{}
	require.NoError(t, filepath.WalkDir(filepath.Join(repository, "files"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		files[path] = info.Size()
		return err
	}))
	return files
}

// TestBackupRoundTrip restores a backup to one member and to three. All must show the original data.
func TestBackupRoundTrip(t *testing.T) {
	if testing.Short() {
		t.Skip("starts five members")
	}
	binary := server.PebbledashOnly(t).Path
	folder := t.TempDir()
	dir := func(name string) string { return filepath.Join(folder, name) }
	repository := dir("repository")
	one := newMemberURLs(t, 1)
	source := start(t, binary, dir("source"), one, 0)
	c := client(t, one[0].client, "")
	fillKeys(t, c)
	addUsers(t, c)
	want := readClientView(t, one[0].client)

	require.Contains(t, runExpectingFailure(t, binary, "backup", "create", "--endpoints="+one[0].client, "--repository="+repository),
		"etcdserver: user name is empty")
	require.Contains(t, runExpectingFailure(t, binary, "backup", "create", "--endpoints="+one[0].client, "--repository="+repository, "--user=reader:"+password),
		"permission denied")
	root := "--user=root:" + password
	made := backup(t, binary, one[0].client, repository, root)
	require.Equal(t, want.Revision, made.Revision)
	require.Equal(t, made.TotalBytes, made.NewBytes)
	stop(t, source)
	run(t, binary, "backup", "verify", "--repository="+repository)

	restoreBackup(t, binary, repository, "latest", dir("one"), one, 0)
	again := start(t, binary, dir("one"), one, 0)
	requireSameView(t, want, readClientView(t, one[0].client), "restored")
	stop(t, again)
	again = start(t, binary, dir("one"), one, 0)
	requireSameView(t, want, readClientView(t, one[0].client), "after a restart")
	second := backup(t, binary, one[0].client, repository, root)
	stop(t, again)

	three := newMemberURLs(t, 3)
	members := make([]*server.Server, 3)
	errs := make([]error, 3)
	var wg sync.WaitGroup
	for i := range three {
		restoreBackup(t, binary, repository, second.ID, dir(fmt.Sprint("three-", i)), three, i)
	}
	for i := range three {
		wg.Go(func() { members[i], errs[i] = launch(t.Context(), binary, dir(fmt.Sprint("three-", i)), three, i) })
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
	for _, u := range three {
		requireSameView(t, want, readClientView(t, u.client), "of three members")
	}
	r, err := client(t, three[1].client, "root").Put(t.Context(), "new", "1")
	require.NoError(t, err)
	require.Equal(t, want.Revision+1, r.Header.Revision)
	for _, m := range members {
		stop(t, m)
	}

	// After a restore with --bump-revision and --mark-compacted, a read at the original revision must fail as
	// compacted.
	restoreBackup(t, binary, repository, made.ID, dir("bumped"), one, 0, "--bump-revision=1000", "--mark-compacted")
	bumped := start(t, binary, dir("bumped"), one, 0)
	c = client(t, one[0].client, "root")
	_, err = c.Get(t.Context(), "plain", clientv3.WithRev(want.Revision))
	require.ErrorContains(t, err, "compacted")
	r, err = c.Put(t.Context(), "new", "1")
	require.NoError(t, err)
	require.Equal(t, want.Revision+1001, r.Header.Revision)
	stop(t, bumped)
}

// value returns an incompressible value.
func value(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return string(b)
}

// groupPrefixes lists key prefixes that belong to different raft groups.
var groupPrefixes = []string{"/registry/pods/default/", "/registry/events/default/", "/registry/leases/kube-node-lease/", "/registry/configmaps/"}

// write keeps putting keys into all groups until ctx is done. It attaches some keys to leases, and revokes some leases.
func write(ctx context.Context, c *clientv3.Client) error {
	for i := 0; ctx.Err() == nil; i++ {
		lease, err := c.Grant(context.WithoutCancel(ctx), 600)
		if err != nil {
			return err
		}
		for j, f := range groupPrefixes {
			var opts []clientv3.OpOption
			if (i+j)%2 == 0 {
				opts = append(opts, clientv3.WithLease(lease.ID))
			}
			if _, err := c.Put(context.WithoutCancel(ctx), fmt.Sprint(f, i%50), value(100), opts...); err != nil {
				return err
			}
		}
		if i%3 == 0 {
			if _, err := c.Revoke(context.WithoutCancel(ctx), lease.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

// dumpRevisions returns a member's keys at about 20 revisions in [from, to], followed by the events in (from, to].
func dumpRevisions(t *testing.T, url string, from, to int64) (out []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	c := client(t, url, "")
	for rev := from; rev <= to; rev += max(1, (to-from)/20) {
		r, err := c.Get(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(rev))
		require.NoError(t, err)
		text, err := json.Marshal(r.Kvs)
		require.NoError(t, err)
		out = append(out, fmt.Sprint(rev, " ", string(text)))
	}
	for r := range c.Watch(ctx, "\x00", clientv3.WithFromKey(), clientv3.WithRev(from+1), clientv3.WithPrevKV()) {
		require.NoError(t, r.Err())
		for _, e := range r.Events {
			if e.Kv.ModRevision > to {
				return out
			}
			text, err := json.Marshal(e)
			require.NoError(t, err)
			out = append(out, string(text))
		}
		if n := len(r.Events); n > 0 && r.Events[n-1].Kv.ModRevision >= to {
			return out
		}
	}
	t.Error("the watch ended")
	return out
}

// TestBackupDuringWrites takes backups while clients write, and compares each backup with the source at the backup's
// revision.
func TestBackupDuringWrites(t *testing.T) {
	if testing.Short() {
		t.Skip("starts four members")
	}
	binary := server.PebbledashOnly(t).Path
	folder := t.TempDir()
	dir := func(name string) string { return filepath.Join(folder, name) }
	repository := dir("repository")
	urls := newMemberURLs(t, 2)
	source := start(t, binary, dir("source"), urls[:1], 0)
	c := client(t, urls[0].client, "")
	for i := range 100 {
		_, err := c.Put(t.Context(), fmt.Sprint(groupPrefixes[i%4], i%30), value(100))
		require.NoError(t, err)
	}
	_, err := c.Compact(t.Context(), 60)
	require.NoError(t, err)
	ctx, end := context.WithCancel(t.Context())
	written := make(chan error, 1)
	go func() { written <- write(ctx, c) }()
	var made []report
	for range 3 {
		made = append(made, backup(t, binary, urls[0].client, repository))
	}
	end()
	require.NoError(t, <-written)
	for i, b := range made {
		require.EqualValues(t, 60, b.Compacted)
		restoreBackup(t, binary, repository, b.ID, dir(fmt.Sprint(i)), urls[1:], 0)
		restored := start(t, binary, dir(fmt.Sprint(i)), urls[1:], 0)
		require.Equal(t, dumpRevisions(t, urls[0].client, b.Compacted, b.Revision), dumpRevisions(t, urls[1].client, b.Compacted, b.Revision))
		of := client(t, urls[1].client, "")
		want, err := c.HashKV(t.Context(), urls[0].client, b.Revision)
		require.NoError(t, err)
		got, err := of.HashKV(t.Context(), urls[1].client, b.Revision)
		require.NoError(t, err)
		require.Equal(t, want.Hash, got.Hash)
		require.Equal(t, want.CompactRevision, got.CompactRevision)
		stop(t, restored)
		run(t, binary, "verify", dir(fmt.Sprint(i)))
	}
	stop(t, source)
	run(t, binary, "backup", "verify", "--repository="+repository)
}

// compactionMiB is enough data, in MiB, to trigger LSM compactions that rewrite tables.
const compactionMiB = 48

// fillLarge writes mib MiB of incompressible values.
func fillLarge(t *testing.T, c *clientv3.Client, mib int) {
	t.Helper()
	const (
		size    = 256 << 10
		clients = 8
	)
	errs := make([]error, clients)
	var wg sync.WaitGroup
	for w := range clients {
		wg.Go(func() {
			for i := w; i < mib*4 && errs[w] == nil; i += clients {
				_, errs[w] = c.Put(t.Context(), fmt.Sprintf("%s%06d", groupPrefixes[i%4], i), value(size))
			}
		})
	}
	wg.Wait()
	require.NoError(t, errors.Join(errs...))
}

// TestBackupIsIncremental checks that a backup right after another adds almost nothing, that verify finds damage, and
// that prune keeps the files that are needed.
func TestBackupIsIncremental(t *testing.T) {
	if testing.Short() {
		t.Skip("writes a large store")
	}
	binary := server.PebbledashOnly(t).Path
	folder := t.TempDir()
	repository := filepath.Join(folder, "repository")
	urls := newMemberURLs(t, 1)
	source := start(t, binary, filepath.Join(folder, "source"), urls, 0)
	c := client(t, urls[0].client, "")
	fillLarge(t, c, compactionMiB)
	first := backup(t, binary, urls[0].client, repository)
	before := repositoryFiles(t, repository)
	_, err := c.Put(t.Context(), "one", "more")
	require.NoError(t, err)
	last := backup(t, binary, urls[0].client, repository)
	added := int64(0)
	for path, size := range repositoryFiles(t, repository) {
		if _, ok := before[path]; !ok {
			added += size
		}
	}
	require.Equal(t, last.NewBytes, added)
	require.Less(t, added, int64(1000), "the second backup is too large: tables rewritten by LSM compactions must not be copied again")
	stop(t, source)

	run(t, binary, "backup", "prune", "--keep=1", "--repository="+repository)
	require.Contains(t, run(t, binary, "backup", "verify", "--repository="+repository), last.ID)
	require.NotContains(t, run(t, binary, "backup", "list", "--repository="+repository), first.ID)
	total := int64(0)
	for _, size := range repositoryFiles(t, repository) {
		total += size
	}
	require.LessOrEqual(t, total, last.TotalBytes, "prune left files that no backup needs")
	restoreBackup(t, binary, repository, "latest", filepath.Join(folder, "restored"), urls, 0)
	restored := start(t, binary, filepath.Join(folder, "restored"), urls, 0)
	r, err := client(t, urls[0].client, "").Get(t.Context(), "\x00", clientv3.WithFromKey(), clientv3.WithCountOnly())
	require.NoError(t, err)
	require.EqualValues(t, compactionMiB*4+1, r.Count)
	stop(t, restored)
}

// newStallingProxy starts a proxy that stops reading from the server after maxBytes. It then closes stalled.
func newStallingProxy(t *testing.T, to string, maxBytes int64) (url string, stalled <-chan struct{}) {
	t.Helper()
	reached, stall := context.WithCancel(t.Context())
	t.Cleanup(stall)
	proxy := tcpproxy.New(t, tcpproxy.Config{Target: to, OnPiece: func(p tcpproxy.Piece) bool {
		if !p.IsReply || p.TotalBytes <= maxBytes {
			return true
		}
		stall()
		<-t.Context().Done()
		return false
	}})
	return proxy.URL(), reached.Done()
}

// TestBackupKilled kills the backup command in the middle of a backup, and then does the same to the server.
func TestBackupKilled(t *testing.T) {
	if testing.Short() {
		t.Skip("kills processes")
	}
	binary := server.PebbledashOnly(t).Path
	folder := t.TempDir()
	repository := filepath.Join(folder, "repository")
	data := filepath.Join(folder, "source")
	urls := newMemberURLs(t, 1)
	source := start(t, binary, data, urls, 0)
	c := client(t, urls[0].client, "")
	fillLarge(t, c, 20)
	first := backup(t, binary, urls[0].client, repository)
	fillLarge(t, c, 20)

	create := func() (*exec.Cmd, *bytes.Buffer) {
		proxy, stalled := newStallingProxy(t, urls[0].client, 5<<20)
		cmd := exec.CommandContext(t.Context(), binary, "backup", "create",
			"--endpoints="+proxy, "--repository="+repository, "--full")
		var out bytes.Buffer
		cmd.Stdout = &out
		cmd.Stderr = &out
		require.NoError(t, cmd.Start())
		<-stalled
		return cmd, &out
	}
	names := func(dir string) []string {
		entries, err := os.ReadDir(dir)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		require.NoError(t, err)
		var out []string
		for _, e := range entries {
			out = append(out, e.Name())
		}
		return out
	}
	sound := func() {
		require.Contains(t, run(t, binary, "backup", "verify", "--repository="+repository), first.ID)
		require.NotContains(t, run(t, binary, "backup", "list", "--repository="+repository), "damaged")
	}

	tool, _ := create()
	require.NotEmpty(t, names(filepath.Join(data, "member/checkpoints")))
	require.NoError(t, tool.Process.Kill())
	require.Error(t, tool.Wait())
	sound()
	require.NotEmpty(t, names(filepath.Join(repository, "tmp")))
	second := backup(t, binary, urls[0].client, repository)
	require.Empty(t, names(filepath.Join(repository, "tmp")))
	sound()

	fillLarge(t, c, 20)
	tool, out := create()
	require.NoError(t, source.Kill())
	require.NotEmpty(t, names(filepath.Join(data, "member/checkpoints")))
	sound()
	require.NoError(t, tool.Process.Signal(os.Interrupt))
	require.Error(t, tool.Wait(), out.String())
	require.Empty(t, names(filepath.Join(repository, "tmp")), out.String())
	source = start(t, binary, data, urls, 0)
	require.Empty(t, names(filepath.Join(data, "member/checkpoints")))
	r, err := client(t, urls[0].client, "").Get(t.Context(), "\x00", clientv3.WithFromKey(), clientv3.WithCountOnly())
	require.NoError(t, err)
	require.EqualValues(t, 80, r.Count)
	third := backup(t, binary, urls[0].client, repository)
	require.Greater(t, third.Revision, second.Revision)

	// Concurrent commands wait for the lock, and then do their work.
	fillLarge(t, c, 20)
	tool, _ = create()
	creator := startWaiting(t, binary, "backup", "create", "--endpoints="+urls[0].client, "--repository="+repository)
	pruner := startWaiting(t, binary, "backup", "prune", "--keep=9", "--repository="+repository)
	require.NoError(t, tool.Process.Kill())
	require.Error(t, tool.Wait())
	require.NoError(t, creator.Wait())
	require.NoError(t, pruner.Wait())
	require.Len(t, names(filepath.Join(repository, "backups")), 4)
	stop(t, source)
	sound()
}

// startWaiting starts a command, and returns when it says that it waits for the repository.
func startWaiting(t *testing.T, binary string, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), binary, args...)
	stderr, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	line, err := bufio.NewReader(stderr).ReadString('\n')
	require.NoError(t, err)
	require.Contains(t, line, "is in use; waiting")
	return cmd
}

// TestBackupDamage checks that each kind of damage has its own message.
func TestBackupDamage(t *testing.T) {
	binary := server.PebbledashOnly(t).Path
	folder := t.TempDir()
	repository := filepath.Join(folder, "repository")
	urls := newMemberURLs(t, 1)
	source := start(t, binary, filepath.Join(folder, "source"), urls, 0)
	_, err := client(t, urls[0].client, "").Put(t.Context(), "/registry/pods/a", value(1000))
	require.NoError(t, err)
	made := backup(t, binary, urls[0].client, repository)
	stop(t, source)
	largest := ""
	size := int64(0)
	for path, n := range repositoryFiles(t, repository) {
		if n > size {
			largest = path
			size = n
		}
	}
	manifest := filepath.Join(repository, "backups", made.ID+".json")
	restore := []string{"backup", "restore", made.ID, "--repository=" + repository, "--data-dir=" + filepath.Join(folder, "restored")}
	damage := func(path string, change func([]byte) []byte, complaints ...string) {
		t.Helper()
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		if changed := change(bytes.Clone(content)); changed == nil {
			require.NoError(t, os.Remove(path))
		} else {
			require.NoError(t, os.WriteFile(path, changed, 0o600))
		}
		for _, args := range [][]string{{"backup", "verify", "--repository=" + repository}, restore} {
			said := runExpectingFailure(t, binary, args...)
			for _, c := range complaints {
				require.Contains(t, said, c, args)
			}
		}
		require.NoDirExists(t, filepath.Join(folder, "restored"), "a failed restore left its data directory")
		require.NoError(t, os.WriteFile(path, content, 0o600))
		run(t, binary, "backup", "verify", "--repository="+repository)
	}
	flip := func(b []byte) []byte { b[len(b)/2] ^= 1; return b }
	cut := func(b []byte) []byte { return b[:len(b)/2] }
	none := func([]byte) []byte { return nil }
	damage(largest, flip, "is damaged: its content does not match its checksum", filepath.Base(largest))
	damage(largest, cut, "is damaged: it has ", filepath.Base(largest))
	damage(largest, none, "is missing", filepath.Base(largest))
	damage(manifest, flip, "the manifest of backup "+made.ID+" is damaged", "the file does not match the checksum in its last line")
	damage(manifest, cut, "the manifest of backup "+made.ID+" is damaged", "the file is cut short")

	// If a file is missing from the repository, the next backup fetches it again.
	require.NoError(t, os.Remove(largest))
	source = start(t, binary, filepath.Join(folder, "source"), urls, 0)
	backup(t, binary, urls[0].client, repository)
	stop(t, source)
	require.Contains(t, runExpectingFailure(t, binary, "backup", "restore", "x", "--repository="+repository), "has no backup \"x\"")
	require.Contains(t, runExpectingFailure(t, binary, "backup", "list", "--repository="+folder), "is not a backup repository")
}
