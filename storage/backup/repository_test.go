package backup_test

import (
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/route"
)

var baseTime = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// content maps the names of a backup's files to their content.
type content map[string]string

func (c content) file(name string) backup.File {
	return backup.File{Name: name, Size: int64(len(c[name])), SHA: sha256.Sum256([]byte(c[name]))}
}

// create adds a full backup.
func create(ctx context.Context, cfg backup.Config, c content, revision int64, now time.Time) (*backup.Manifest, error) {
	return add(ctx, cfg, c, &backup.Manifest{ClusterID: "c", Revision: revision}, now, 0)
}

func add(ctx context.Context, cfg backup.Config, c content, m *backup.Manifest, now time.Time, interval time.Duration) (_ *backup.Manifest, err error) {
	cfg.Clock = clock.NewManual(now)
	r, err := backup.OpenOrCreate(ctx, cfg)
	if err != nil {
		return nil, err
	}
	to, err := r.Create(ctx)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	if err := addFiles(ctx, to, c); err != nil {
		return nil, err
	}
	m.Routes = route.CoreOnly().String()
	to.Interval = interval
	return m, to.Finish(ctx, m)
}

func addFiles(ctx context.Context, to *backup.Creation, c content) error {
	for _, name := range slices.Sorted(maps.Keys(c)) {
		has, err := to.TryReuse(ctx, c.file(name))
		if err == nil && !has {
			err = to.Write(ctx, c.file(name), strings.NewReader(c[name]))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func prune(ctx context.Context, cfg backup.Config, keep int) (backup.PruneResult, error) {
	r, err := backup.Open(ctx, cfg)
	if err != nil {
		return backup.PruneResult{}, err
	}
	return r.Prune(ctx, backup.Retention{Last: keep})
}

func open(t *testing.T, cfg backup.Config) *backup.Repository {
	t.Helper()
	r, err := backup.Open(t.Context(), cfg)
	require.NoError(t, err)
	return r
}

func catalog(t *testing.T, cfg backup.Config) *backup.Catalog {
	t.Helper()
	c, err := open(t, cfg).Catalog(t.Context())
	require.NoError(t, err)
	return c
}

// check fails the test unless a backup has the given content.
func check(t *testing.T, cfg backup.Config, id string, c content) {
	t.Helper()
	r := open(t, cfg)
	m, err := r.Manifest(t.Context(), id)
	require.NoError(t, err)
	require.Len(t, m.Files, len(c))
	out := engine.NewMem()
	require.NoError(t, out.MkdirAll("out", 0o700))
	require.NoError(t, r.Copy(t.Context(), m, out, "out", func(int64) {}))
	for name, want := range c {
		f, err := out.Open("out/" + name)
		require.NoError(t, err)
		got, err := io.ReadAll(f)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		require.Equal(t, want, string(got))
	}
}

// requireAllReadable fails the test unless all backups can be read.
func requireAllReadable(t *testing.T, cfg backup.Config) {
	t.Helper()
	if _, err := cfg.FS.Stat("r/REPOSITORY"); err != nil {
		return // The repository was not created yet.
	}
	r := open(t, cfg)
	ids, err := r.IDs(t.Context())
	require.NoError(t, err)
	for _, id := range ids {
		m, err := r.Manifest(t.Context(), id)
		require.NoError(t, err, "a manifest is incomplete")
		out := engine.NewMem()
		require.NoError(t, out.MkdirAll("out", 0o700))
		require.NoError(t, r.Copy(t.Context(), m, out, "out", func(int64) {}))
	}
}

func list(t *testing.T, cfg backup.Config) []string {
	t.Helper()
	r := open(t, cfg)
	ids, err := r.IDs(t.Context())
	require.NoError(t, err)
	return ids
}

func TestRepository(t *testing.T) {
	cfg := backup.Config{Dir: filepath.Join(t.TempDir(), "a", "b")}
	one := content{"x.sst": "shared", "MANIFEST": "1", "marker": "", "other": ""}
	two := content{"x.sst": "shared", "MANIFEST": "2"}
	first, err := create(t.Context(), cfg, one, 5, baseTime)
	require.NoError(t, err)
	require.EqualValues(t, 7, first.NewBytes)
	// The clock was set back.
	second, err := create(t.Context(), cfg, two, 6, baseTime.Add(-time.Hour))
	require.NoError(t, err)
	require.EqualValues(t, 1, second.NewBytes)
	require.Equal(t, first.ID, second.BasedOn)
	require.Equal(t, []string{first.ID, second.ID}, list(t, cfg))
	check(t, cfg, first.ID, one)
	check(t, cfg, second.ID, two)

	p, err := prune(t.Context(), cfg, 1)
	require.NoError(t, err)
	require.Equal(t, backup.PruneResult{Removed: []string{first.ID}, Files: 2, Bytes: 1}, p)
	check(t, cfg, second.ID, two)
	p, err = prune(t.Context(), cfg, 3)
	require.NoError(t, err)
	require.Empty(t, p)
	_, err = prune(t.Context(), cfg, 0)
	require.ErrorContains(t, err, "at least one must be positive")
}

// TestLocks checks that a prune cannot run while anything else uses the repository, and that two backups cannot
// run at once.
func TestLocks(t *testing.T) {
	cfg := backup.Config{Dir: t.TempDir()}
	_, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	r := open(t, cfg)
	reading, err := r.Lock(t.Context(), backup.ToRead)
	require.NoError(t, err)
	_, err = prune(t.Context(), cfg, 1)
	require.ErrorIs(t, err, backup.ErrInUse)
	creating, err := r.Create(t.Context())
	require.NoError(t, err)
	_, err = r.Create(t.Context())
	require.ErrorIs(t, err, backup.ErrInUse)
	require.NoError(t, reading.Close())
	_, err = prune(t.Context(), cfg, 1)
	require.ErrorIs(t, err, backup.ErrInUse)
	require.NoError(t, creating.Close())
	_, err = prune(t.Context(), cfg, 1)
	require.NoError(t, err)
}

// TestLatest checks that the backup name "latest" is refused if the repository has backups of several clusters.
func TestLatest(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	first, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	p, err := catalog(t, cfg).Find(backup.Latest)
	require.NoError(t, err)
	require.Equal(t, first.ID, p.Backup.ID)
	_, err = add(t.Context(), cfg, content{"x": "1"}, &backup.Manifest{ClusterID: "other", Revision: 5}, baseTime, 0)
	require.NoError(t, err)
	_, err = catalog(t, cfg).Find(backup.Latest)
	require.ErrorContains(t, err, "backups of several clusters (c and other)")
}

func newKey(t *testing.T) *backup.Key {
	t.Helper()
	file, err := backup.NewKeyFile()
	require.NoError(t, err)
	key, err := backup.ParseKey(strings.NewReader(file))
	require.NoError(t, err)
	return key
}

func TestEncryption(t *testing.T) {
	cfg := backup.Config{Dir: t.TempDir(), Key: newKey(t)}
	c := content{"x": "plain text", "empty": ""}
	m, err := create(t.Context(), cfg, c, 5, baseTime)
	require.NoError(t, err)
	check(t, cfg, m.ID, c)
	again, err := create(t.Context(), cfg, c, 6, baseTime)
	require.NoError(t, err)
	require.Zero(t, again.NewBytes)
	addSegment(t, cfg, "a", 5, 6, baseTime)
	objects, err := filepath.Glob(cfg.Dir + "/[cf]*s/*/*")
	require.NoError(t, err)
	require.Len(t, objects, 3)
	for _, path := range append(objects, filepath.Join(cfg.Dir, "backups", m.ID+".json")) {
		stored, err := os.ReadFile(path)
		require.NoError(t, err)
		require.True(t, bytes.HasPrefix(stored, []byte("age-encryption.org/v1\n")), path)
		require.NotContains(t, string(stored), "plain text")
	}

	plain := backup.Config{Dir: t.TempDir()}
	_, err = create(t.Context(), plain, c, 5, baseTime)
	require.NoError(t, err)
	for text, wrong := range map[string]backup.Config{
		"is encrypted": {Dir: cfg.Dir}, "does not contain the key": {Dir: cfg.Dir, Key: newKey(t)}, "is not encrypted": {Dir: plain.Dir, Key: cfg.Key},
	} {
		_, err := backup.OpenOrCreate(t.Context(), wrong)
		require.ErrorContains(t, err, text)
		require.ErrorAs(t, err, new(backup.MismatchError))
	}
	_, err = backup.ParseKey(strings.NewReader("AGE-SECRET-KEY-1HUNTER2"))
	require.Error(t, err)
	require.NotContains(t, err.Error(), "HUNTER")
}

// TestInvalidRepositoriesAndNamesAreRefused checks that foreign directories, newer formats and unsafe file names are
// refused.
func TestInvalidRepositoriesAndNamesAreRefused(t *testing.T) {
	dir := t.TempDir()
	cfg := backup.Config{Dir: dir}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "precious"), nil, 0o600))
	_, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.ErrorContains(t, err, "(it contains precious)")
	_, err = backup.Open(t.Context(), backup.Config{Dir: filepath.Join(dir, "none")})
	require.ErrorContains(t, err, "is not a backup repository")
	_, err = backup.Open(t.Context(), backup.Config{})
	require.ErrorContains(t, err, "--repository")

	cfg.Dir = filepath.Join(dir, "r")
	for _, name := range []string{"", ".", "..", "../x", "a/b", "a\x00"} {
		_, err = create(t.Context(), cfg, content{name: "1"}, 5, baseTime)
		require.ErrorContains(t, err, "invalid file entry", name)
	}
	to, err := open(t, cfg).Create(t.Context())
	require.NoError(t, err)
	require.ErrorContains(t, to.Write(t.Context(), content{"x": "1"}.file("x"), strings.NewReader("2")), "damaged in transit")
	require.ErrorContains(t, to.Finish(t.Context(), &backup.Manifest{Revision: 5, Routes: route.CoreOnly().String()}),
		"the manifest lists no files")
	require.ErrorContains(t, to.Finish(t.Context(), &backup.Manifest{Revision: 5, Line: "../x", Mark: backup.Mark{Revision: 5}}),
		`"line" is not a valid ID: "../x"`)
	require.ErrorContains(t, to.Finish(t.Context(), &backup.Manifest{Revision: 5, Line: "0123456789ab", Mark: backup.Mark{Revision: 4}}),
		"two different revisions for the backup: 5 and 4")
	require.NoError(t, to.Close())
	require.Empty(t, list(t, cfg))
	require.NoError(t, os.WriteFile(filepath.Join(cfg.Dir, "REPOSITORY"), []byte(`{"format":3}`), 0o600))
	_, err = backup.Open(t.Context(), cfg)
	require.ErrorContains(t, err, "use a newer pebbledash")
}

// TestNewerManifest checks that an intact manifest in a newer format is not reported as damaged, that the other
// backups stay usable, and that Prune does not remove it.
func TestNewerManifest(t *testing.T) {
	cfg := backup.Config{Dir: t.TempDir()}
	older, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	newer, err := create(t.Context(), cfg, content{"x": "2"}, 6, baseTime.Add(time.Second))
	require.NoError(t, err)
	body := fmt.Appendf(nil, "{\"format\":99,\"id\":%q}\n", newer.ID)
	body = fmt.Appendf(body, "sha256:%x\n", sha256.Sum256(body))
	require.NoError(t, os.WriteFile(filepath.Join(cfg.Dir, "backups", newer.ID+".json"), body, 0o600))

	c, err := open(t, cfg).Catalog(t.Context())
	require.NoError(t, err)
	require.ErrorIs(t, c.Damaged[newer.ID], backup.ErrNeedsUpgrade)
	require.NotContains(t, c.Damaged[newer.ID].Error(), "damaged")
	check(t, cfg, older.ID, content{"x": "1"})

	// A newer release keeps adding segments to its backup, while this release adds a backup and prunes.
	addToLine(t, cfg, "ours", 7, atSecond(2))
	addSegment(t, cfg, "theirs", 6, 9, atSecond(3))
	p, err := prune(t.Context(), cfg, 1)
	require.Empty(t, p)
	require.ErrorIs(t, err, backup.ErrNeedsUpgrade)
	require.Contains(t, list(t, cfg), newer.ID)
}

// TestPruneFailsOnDamagedManifest damages a backup's manifest. Prune must fail, because it cannot tell which files that
// backup needs.
func TestPruneFailsOnDamagedManifest(t *testing.T) {
	fs := engine.NewMem()
	cfg := backup.Config{Dir: "r", FS: fs}
	one := content{"x": "1"}
	two := content{"x": "2"}
	first, err := create(t.Context(), cfg, one, 5, baseTime)
	require.NoError(t, err)
	second, err := create(t.Context(), cfg, two, 6, baseTime.Add(time.Second))
	require.NoError(t, err)
	f, err := fs.Create("r/backups/"+second.ID+".json", "test")
	require.NoError(t, err)
	require.NoError(t, f.Close())
	_, err = prune(t.Context(), cfg, 1)
	require.ErrorContains(t, err, "nothing was removed")
	check(t, cfg, first.ID, one)
}

// addAndPrune adds the given number of backups, and prunes after every third one. It stops at the first error.
// It returns the IDs and the contents of the backups that must still exist. A backup whose creation failed is
// not returned, but may exist anyway.
func addAndPrune(
	ctx context.Context, cfg backup.Config, steps int,
) (kept []string, contents map[string]content, err error) {
	contents = map[string]content{}
	for i := range steps {
		c := content{"shared": "always", fmt.Sprintf("of-%d", i/2): fmt.Sprintf("two have %d", i/2), "MANIFEST": fmt.Sprint(i)}
		m, err := create(ctx, cfg, c, int64(i+1), baseTime.Add(time.Duration(i)*time.Second))
		if err != nil {
			return kept, contents, err
		}
		kept = append(kept, m.ID)
		contents[m.ID] = c
		if i%3 == 2 {
			// The two newest backups must survive, even if the prune fails.
			kept = kept[len(kept)-2:]
			if _, err := prune(ctx, cfg, 2); err != nil {
				return kept, contents, err
			}
		}
	}
	return kept, contents, nil
}

// TestCrashes simulates a power failure, and a full disk, at each write to the file system. Every acknowledged
// backup must be intact, and the next one must succeed.
func TestCrashes(t *testing.T) {
	const steps = 7
	for _, lost := range []int{0, 50, 100} {
		done := false
		for at := 0; !done; at++ {
			mem := engine.NewCrashableMem()
			left := at
			var crashed *engine.MemFS
			fs := engine.WrapFaulty(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind.ReadOrWrite() == errorfs.OpIsRead {
					return nil
				}
				if left--; left == -1 {
					crashed = mem.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: lost, RNG: rand.New(rand.NewPCG(uint64(at), 0))})
				}
				if left < 0 {
					return errorfs.ErrInjected
				}
				return nil
			}))
			kept, of, err := addAndPrune(t.Context(), backup.Config{Dir: "r", FS: fs}, steps)
			if done = err == nil; done {
				require.Len(t, kept, 3)
				require.Greater(t, at, 100, "too few faults were injected")
				break
			}
			require.ErrorIs(t, err, errorfs.ErrInjected)
			for _, left := range []*engine.MemFS{mem, crashed} {
				cfg := backup.Config{Dir: "r", FS: left}
				for _, id := range kept {
					check(t, cfg, id, of[id])
				}
				requireAllReadable(t, cfg)
				c := content{"shared": "always", "MANIFEST": "after"}
				m, err := create(t.Context(), cfg, c, 100, baseTime.Add(time.Hour))
				require.NoError(t, err)
				check(t, cfg, m.ID, c)
				_, err = prune(t.Context(), cfg, 1)
				require.NoError(t, err)
				check(t, cfg, m.ID, c)
				files := 0
				dirs, err := left.List("r/files")
				require.NoError(t, err)
				for _, dir := range dirs {
					names, err := left.List("r/files/" + dir)
					require.NoError(t, err)
					files += len(names)
				}
				require.Equal(t, 2, files, "the prune left unneeded files")
			}
		}
	}
}

// FuzzManifest checks that a modified manifest is never accepted. Only the case of its checksum's digits is free.
func FuzzManifest(f *testing.F) {
	fs := engine.NewMem()
	cfg := backup.Config{Dir: "r", FS: fs}
	m, err := create(f.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(f, err)
	path := "r/backups/" + m.ID + ".json"
	in, err := fs.Open(path)
	require.NoError(f, err)
	sound, err := io.ReadAll(in)
	require.NoError(f, err)
	require.NoError(f, in.Close())
	sumAt := bytes.LastIndexByte(sound, ':') + 1
	f.Add(sound)
	f.Add(slices.Concat(sound[:sumAt], bytes.ToUpper(sound[sumAt:])))
	f.Add(sound[:len(sound)-1])
	f.Add([]byte{})
	f.Add([]byte("\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		out, err := fs.Create(path, "test")
		require.NoError(t, err)
		_, err = out.Write(bytes.Clone(data))
		require.NoError(t, err)
		require.NoError(t, out.Close())
		r := open(t, cfg)
		if _, err := r.Manifest(t.Context(), m.ID); err == nil {
			require.Len(t, data, len(sound))
			require.Equal(t, string(sound), string(data[:sumAt])+strings.ToLower(string(data[sumAt:])))
		}
	})
}

// The file system wrongly reports that the REPOSITORY file of an encrypted repository is missing. OpenOrCreate must
// fail rather than overwrite the file.
func TestLabelIsNeverReplaced(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem(), Key: newKey(t)}
	m, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	hiding := hidingFS(cfg.FS, "r/REPOSITORY")
	_, err = backup.OpenOrCreate(t.Context(), backup.Config{Dir: "r", FS: hiding})
	require.ErrorContains(t, err, "cannot read repository")
	check(t, cfg, m.ID, content{"x": "1"})
}

// A location that holds a user's file does not become a repository.
func TestRefusesUnrelatedFiles(t *testing.T) {
	sum := strings.Repeat("ab", sha256.Size)
	for _, name := range []string{
		"tmp/export.csv", "files/photo.jpg", "backups/db.sql", "backups/db.json", "changes/notes", "locks/door",
		"tmp", "files", "lock/a", "tmp/segment-1", "tmp/a/REPOSITORY", "files/increments/a", "files/" + sum,
		"files/ab/" + sum + ".jpg", "files/ab/" + sum + "_copy", "changes/0123456789ab/notes",
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o700))
			require.NoError(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
			_, err := create(t.Context(), backup.Config{Dir: dir}, content{"x": "1"}, 5, baseTime)
			require.FileExists(t, filepath.Join(dir, name))
			require.ErrorAs(t, err, new(backup.MismatchError))
			require.ErrorContains(t, err, "(it contains "+name+")")
			require.NoFileExists(t, filepath.Join(dir, "REPOSITORY"))
		})
	}
}

// A repository can be created in a bucket that already holds files from an interrupted or concurrent backup.
func TestCreateAcceptsLeftoverBackupObjects(t *testing.T) {
	sum := strings.Repeat("ab", sha256.Size)
	bucket := &memBucket{objects: map[string][]byte{
		"lock": nil, "create.lock": nil,
		"locks/create-" + cryptorand.Text(): nil,
		"locks/prune-" + cryptorand.Text():  nil,
		// Release c6eac26 writes these temporary files.
		"tmp/REPOSITORY": nil, "tmp/12-" + sum: nil, "tmp/20260102T030405.000Z.json": nil,
	}}
	// Write backups to a directory, and add the name of every created file to the bucket. This includes temporary
	// files.
	recorder := errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate {
			bucket.objects[strings.TrimPrefix(op.Path, "r/")] = nil
		}
		return nil
	})
	dir := backup.Config{Dir: "r", FS: engine.WrapFaulty(engine.NewMem(), recorder)}
	other := &memBucket{objects: map[string][]byte{}}
	for _, cfg := range []backup.Config{dir, {Store: other}} {
		addToLine(t, cfg, "0123456789ab", 5, baseTime)
		addSegment(t, cfg, "0123456789ab", 5, 6, atSecond(1))
		to := beginIncrement(t, cfg)
		require.NoError(t, to.Finish(t.Context(), manifestAt(6)))
		require.NoError(t, to.Close())
	}
	maps.Copy(bucket.objects, other.objects)
	delete(bucket.objects, "REPOSITORY")
	bucket.objects["files/ab/"+sum] = nil
	_, err := backup.OpenOrCreate(t.Context(), backup.Config{Store: bucket})
	require.NoError(t, err)
	require.Contains(t, bucket.objects, "REPOSITORY")
}
