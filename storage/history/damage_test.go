package history_test

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// checkDamagedHistoryIsReplaced damages the history files that match pattern. The next start must move the history's
// directory aside and create an empty history.
func checkDamagedHistoryIsReplaced(t *testing.T, pattern string, damage func(path string) error) {
	t.Helper()
	h := newTimeline(3)
	dir := filepath.Join(t.TempDir(), "history")
	m := newMember(t, h, func(c *history.Config) {
		c.Dir = dir
		c.FS = engine.OSFS()
	})
	for range 20 {
		h.write(time.Minute, "/registry/pods/a")
	}
	h.compact(h.rev)
	m.apply()
	m.scrub(5, nil)
	h.write(time.Minute, "/registry/pods/a")
	h.compact(h.rev)
	m.apply()
	m.scrub(5, nil)
	require.NoError(t, m.history.Close())
	files, err := filepath.Glob(filepath.Join(dir, pattern))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, path := range files {
		require.NoError(t, damage(path))
	}

	replacement, err := history.Open(m.cfg)
	require.NoError(t, err)
	m.history = replacement
	require.Empty(t, m.read(all, time.Time{}, farFuture, false))
	require.Empty(t, replacement.Covered(mvcc.CoreGroup))
	require.DirExists(t, dir+".damaged")
}

func TestMissingTable(t *testing.T) { checkDamagedHistoryIsReplaced(t, "*.sst", os.Remove) }

func TestTruncatedTable(t *testing.T) {
	checkDamagedHistoryIsReplaced(t, "*.sst", func(path string) error { return os.Truncate(path, 10) })
}

func TestCorruptBlock(t *testing.T) {
	checkDamagedHistoryIsReplaced(t, "*.sst", func(path string) error {
		table, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		table[0] ^= 0xff
		return os.WriteFile(path, table, 0o600)
	})
}

func TestCorruptManifest(t *testing.T) {
	checkDamagedHistoryIsReplaced(t, "MANIFEST-*", func(path string) error {
		manifest, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		manifest[len(manifest)/2] ^= 0xff
		require.NoError(t, os.WriteFile(path, manifest, 0o600))
		_, err = history.OpenReadOnly(history.Config{Dir: filepath.Dir(path), FS: engine.OSFS()})
		require.ErrorContains(t, err, "invalid record before its end")
		return nil
	})
}

// withStrayRows returns a history with some versions, and an empty row for each of the given keys.
func withStrayRows(t *testing.T, keys ...string) *history.Store {
	t.Helper()
	h := newTimeline(3)
	m := newMember(t, h, nil)
	for range 3 {
		h.write(time.Minute, "/registry/pods/a")
	}
	h.compact(h.rev)
	m.apply()
	m.scrub(5, nil)
	m.close()
	db, err := engine.Open(engine.Config{
		Dir: m.cfg.Dir, FS: m.fs, EnableWAL: true, Packed: true, CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	require.NoError(t, err)
	for _, key := range keys {
		require.NoError(t, db.Set(engine.AppendPrefix([]byte(key)), nil, engine.Sync))
	}
	require.NoError(t, db.Close())
	m.open()
	return m.history
}

// TestVerifyUnknownTables checks that Verify reports each unknown table once, including the last possible one.
func TestVerifyUnknownTables(t *testing.T) {
	var found []string
	_, err := withStrayRows(t, "x1", "x2", "\xff1", "\xff2").Verify(t.Context(), func(damage string) {
		if found = append(found, damage); len(found) > 10 {
			panic("Verify does not end")
		}
	})
	require.NoError(t, err)
	require.Equal(t, []string{"unknown table 'x'", "unknown table '\u00ff'"}, found)
}

// TestVerifyFails makes the database fail during Verify. Verify must not return its counts, because another goroutine
// could still be changing them.
func TestVerifyFails(t *testing.T) {
	// Verify counts the versions, and then reports the damaged usage row "s". The callback panics, which the store
	// treats as a failure of the database.
	v, err := withStrayRows(t, "s").Verify(t.Context(), func(string) { panic("injected") })
	require.ErrorIs(t, err, history.ErrFailed)
	require.Zero(t, v)
}

// TestRowInLastSlot checks that Open and Trim do not loop forever if a damaged row has the highest slot number.
func TestRowInLastSlot(t *testing.T) {
	st := withStrayRows(t, "v\xff\xff\xff\xffa")
	require.NoError(t, st.Trim(t.Context()))
	damaged := 0
	v, err := st.Verify(t.Context(), func(string) { damaged++ })
	require.NoError(t, err)
	require.Equal(t, 1, damaged)
	require.Positive(t, v.Versions)
}

// TestTransientDamage checks that Open keeps a history that looks damaged only once.
func TestTransientDamage(t *testing.T) {
	m := newMember(t, newTimeline(3), nil)
	m.close()
	var failed atomic.Bool
	m.cfg.FS = engine.WrapFaulty(m.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpOpen && strings.Contains(op.Path, "MANIFEST") && !failed.Swap(true) {
			return os.ErrNotExist
		}
		return nil
	}))
	m.open()
	require.True(t, failed.Load())
	_, err := m.fs.Stat(m.cfg.Dir + history.DamagedSuffix)
	require.ErrorIs(t, err, os.ErrNotExist)
}
