package backup_test

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/backup"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// TestPruneWithoutOneKey checks that Prune keeps the backups that it cannot decrypt. They look damaged, but their
// key is merely missing from the key file.
func TestPruneWithoutOneKey(t *testing.T) {
	first, err := backup.NewKeyFile()
	require.NoError(t, err)
	added, err := backup.NewKeyFile()
	require.NoError(t, err)
	mem := engine.NewMem()
	with := func(file string) backup.Config {
		key, err := backup.ParseKey(strings.NewReader(file))
		require.NoError(t, err)
		return backup.Config{Dir: "r", FS: mem, Key: key}
	}
	_, err = backup.OpenOrCreate(t.Context(), with(first+added))
	require.NoError(t, err)
	m, err := create(t.Context(), with(added), content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	other, err := create(t.Context(), with(first), content{"x": "1"}, 6, atSecond(1))
	require.NoError(t, err)
	check(t, with(first), other.ID, content{"x": "1"})

	for _, rule := range []backup.Retention{{Last: 1}, {Last: 2}, {Within: time.Hour}, {Last: 1, Weekly: 4}} {
		_, err = open(t, with(first)).Prune(t.Context(), rule)
		require.ErrorContains(t, err, "nothing was removed", rule)
	}
	planned, err := open(t, with(first)).PruneWith(t.Context(), backup.PruneOptions{DiscardUnreadable: true, DryRun: true})
	require.NoError(t, err)
	check(t, with(added), m.ID, content{"x": "1"})
	p, err := open(t, with(first)).PruneWith(t.Context(), backup.PruneOptions{DiscardUnreadable: true})
	require.NoError(t, err)
	require.Equal(t, planned, p)
	check(t, with(first), other.ID, content{"x": "1"})
	require.Equal(t, []string{m.ID}, p.Removed)
}

// A Prune removes a manifest, and is killed before it syncs the removal. A second Prune removes that backup's
// files, and then the power fails. The manifest must not reappear.
func TestPruneAfterKilledPrune(t *testing.T) {
	mem := engine.NewCrashableMem()
	cfg := backup.Config{Dir: "r", FS: mem}
	old, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	kept, err := create(t.Context(), cfg, content{"x": "2"}, 6, atSecond(1))
	require.NoError(t, err)
	require.NoError(t, mem.Remove("r/backups/"+old.ID+".json"))
	p, err := prune(t.Context(), cfg, 1)
	require.NoError(t, err)
	require.Equal(t, 1, p.Files)
	cfg.FS = mem.CrashClone(engine.CrashCloneCfg{})
	require.Equal(t, []string{kept.ID}, catalog(t, cfg).IDs)
}

// TestPartialPrune stops a Prune before each of its requests. Verify must find no missing revisions, and a restore of
// the end of a line must either reach that end or fail.
func TestPartialPrune(t *testing.T) {
	// The Prune removes the line "old", the backup at revision 20, and the segments up to revision 50.
	for name, firstRevision := range map[string]int64{"segments of a kept backup": 10, "segments of a removed backup": 20} {
		t.Run(name, func(t *testing.T) {
			bucket := &memBucket{objects: map[string][]byte{}}
			cfg := backup.Config{Store: bucket}
			addToLine(t, cfg, "old", 10, atSecond(0))
			addSegment(t, cfg, "old", 10, 20, atSecond(20))
			addSegment(t, cfg, "old", 20, 30, atSecond(30))
			addToLine(t, cfg, "a", 10, atSecond(3600))
			addToLine(t, cfg, "a", 20, atSecond(7220))
			addToLine(t, cfg, "a", 55, atSecond(7255))
			for after := firstRevision; after < 60; after += 10 {
				addSegment(t, cfg, "a", after, after+10, atSecond(7210+int(after)))
			}
			var states []map[string][]byte
			bucket.beforeRequest = func() {
				if len(states) == 0 || len(states[len(states)-1]) != len(bucket.objects) {
					states = append(states, maps.Clone(bucket.objects))
				}
			}
			p, err := open(t, cfg).Prune(t.Context(), backup.Retention{Last: 1, Hourly: 2})
			require.NoError(t, err)
			require.Equal(t, "a:10-10 a:55-60 ", coverage(t, cfg))
			require.Len(t, states, 1+len(p.Removed)+p.Files)

			for _, objects := range states {
				cfg := backup.Config{Store: &memBucket{objects: objects}}
				c := catalog(t, cfg)
				require.NoError(t, open(t, cfg).Verify(t.Context(), c.Checks(c.IDs), memScratch(engine.NewMem()), func(v backup.VerifyResult) {
					require.NotContains(t, strings.Join(v.Damage, "\n"), "are missing")
				}))
				end, err := c.Newest(backup.LineName("a"))
				require.NoError(t, err)
				require.EqualValues(t, 60, end.Revision)
				if end, err := c.Newest(backup.LineName("old")); err == nil {
					require.EqualValues(t, 30, end.Revision)
				}
			}
		})
	}
}

// TestPruneWithHiddenManifest makes a manifest appear in the directory listing, while every access
// to it fails with fs.ErrNotExist. Prune must keep that backup's files.
func TestPruneWithHiddenManifest(t *testing.T) {
	mem := engine.NewMem()
	cfg := backup.Config{Dir: "r", FS: mem}
	m, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	hiding := hidingFS(mem, m.ID)
	_, err = prune(t.Context(), backup.Config{Dir: "r", FS: hiding}, 1)
	require.ErrorContains(t, err, "nothing was removed")
	check(t, cfg, m.ID, content{"x": "1"})
	_, err = create(t.Context(), backup.Config{Dir: "r", FS: hiding}, content{"x": "2"}, 6, atSecond(1))
	require.NoError(t, err, "the hidden manifest must not prevent new backups")
}

// TestPruneWithIncompleteBackup checks that Prune keeps the older backups while the newest lacks a file.
func TestPruneWithIncompleteBackup(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	one := content{"x": "1"}
	two := content{"x": "2"}
	m, err := create(t.Context(), cfg, one, 5, baseTime)
	require.NoError(t, err)
	_, err = create(t.Context(), cfg, two, 6, atSecond(1))
	require.NoError(t, err)
	sum := two.file("x").SHA.String()
	require.NoError(t, cfg.FS.Remove("r/files/"+sum[:2]+"/"+sum))
	_, err = prune(t.Context(), cfg, 1)
	require.ErrorContains(t, err, "nothing was removed")
	check(t, cfg, m.ID, one)

	_, err = create(t.Context(), cfg, content{"x": "3"}, 7, atSecond(2))
	require.NoError(t, err)
	p, err := prune(t.Context(), cfg, 1)
	require.NoError(t, err)
	require.Len(t, p.Removed, 2)
}

// Backups and prunes delete neither a user's files nor another repository inside the repository.
func TestKeepsUnrelatedFiles(t *testing.T) {
	backUpAndPrune := func(t *testing.T, cfg backup.Config) {
		t.Helper()
		_, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
		require.NoError(t, err)
		_, err = prune(t.Context(), cfg, 1)
		require.NoError(t, err)
	}
	for _, name := range []string{"files/photo.jpg", "tmp/export.csv", "backups/2025-notes.json"} {
		t.Run(name, func(t *testing.T) {
			cfg := backup.Config{Dir: t.TempDir()}
			backUpAndPrune(t, cfg)
			require.NoError(t, os.WriteFile(filepath.Join(cfg.Dir, name), nil, 0o600))
			backUpAndPrune(t, cfg)
			require.FileExists(t, filepath.Join(cfg.Dir, name))
		})
	}
	for _, dir := range []string{"files", "files/other", "tmp", "tmp/other"} {
		t.Run(dir, func(t *testing.T) {
			mem := engine.NewMem()
			outer := backup.Config{Dir: "r", FS: mem}
			inner := backup.Config{Dir: "r/" + dir, FS: mem}
			_, err := backup.OpenOrCreate(t.Context(), outer)
			require.NoError(t, err)
			m, err := create(t.Context(), inner, content{"x": "2"}, 5, baseTime)
			require.NoError(t, err)
			backUpAndPrune(t, outer)
			check(t, inner, m.ID, content{"x": "2"})
		})
	}
}

// A listed manifest cannot be found. Latest may ignore an older backup, but must not skip the newest.
func TestLatestWithHiddenManifest(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	older, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	newest, err := create(t.Context(), cfg, content{"x": "2"}, 6, atSecond(1))
	require.NoError(t, err)

	p, err := catalog(t, backup.Config{Dir: "r", FS: hidingFS(cfg.FS, older.ID)}).Find(backup.Latest)
	require.NoError(t, err)
	require.Equal(t, newest.ID, p.Backup.ID)
	_, err = catalog(t, backup.Config{Dir: "r", FS: hidingFS(cfg.FS, newest.ID)}).Find(backup.Latest)
	require.ErrorContains(t, err, newest.ID)
}

// TestCatalogDuringPrune adds a backup and prunes the only older one, while a reader is about to open its manifest.
func TestCatalogDuringPrune(t *testing.T) {
	cfg := backup.Config{Dir: "r", FS: engine.NewMem()}
	older, err := create(t.Context(), cfg, content{"x": "1"}, 5, baseTime)
	require.NoError(t, err)
	var newest *backup.Manifest
	overtaken := engine.WrapFaulty(cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) (err error) {
		if newest == nil && strings.Contains(op.Path, older.ID) {
			if newest, err = create(t.Context(), cfg, content{"x": "2"}, 6, atSecond(1)); err == nil {
				_, err = prune(t.Context(), cfg, 1)
			}
		}
		return err
	}))
	c := catalog(t, backup.Config{Dir: "r", FS: overtaken})
	require.Empty(t, c.Damaged)
	require.Equal(t, []string{newest.ID}, c.IDs)
}

// hidingFS returns a file system in which paths that contain name are listed, but cannot be found.
func hidingFS(base engine.FS, name string) engine.FS {
	return engine.WrapFaulty(base, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if (op.Kind == errorfs.OpOpen || op.Kind == errorfs.OpStat) && strings.Contains(op.Path, name) {
			return fs.ErrNotExist
		}
		return nil
	}))
}
