package engine

import (
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// If Breaker.Open finds a database damaged, its caller will replace the directory. So Open must close the database
// first, or return ErrStillOpen.
func TestBreakerOpenWaitsForDamagedDatabase(t *testing.T) {
	for name, hangs := range map[string]bool{"closes": false, "hangs": true} {
		t.Run(name, func(t *testing.T) {
			clk := clock.NewManual(time.Unix(0, 0))
			cfg := Config{Dir: "db", FS: vfs.NewMem(), Clock: clk, Logger: slog.New(slog.DiscardHandler)}
			breaker := NewBreaker(func(err error) error { return err })
			release := make(chan struct{})
			result := make(chan error, 1)
			go func() {
				result <- breaker.Open(cfg, func(*DB) error {
					breaker.Fatal(fs.ErrNotExist)
					<-release
					return nil
				})
			}()
			clk.WaitForTimers(1)

			if hangs {
				defer close(release)
				clk.Advance(closeTimeout)
				require.ErrorIs(t, <-result, ErrStillOpen)
				return
			}
			close(release)
			require.Equal(t, fs.ErrNotExist, <-result)
			cfg.Fatal = func(err error) { t.Error(err) }
			db, err := Open(cfg)
			require.NoError(t, err, "the directory is still locked")
			require.NoError(t, db.Close())
		})
	}
}

// Pebble can find damage before its Open has returned. Breaker.Open must close the database in this case too.
func TestBreakerOpenClosesDatabaseDamagedDuringOpen(t *testing.T) {
	cfg := Config{
		Dir: filepath.Join(t.TempDir(), "db"), EnableWAL: true,
		Clock: clock.NewManual(time.Unix(0, 0)), Logger: slog.New(slog.DiscardHandler),
	}
	// Leave many overlapping tables and an unflushed row. The next Open flushes the row, which starts an LSM
	// compaction.
	opts := &pebble.Options{FormatMajorVersion: formatVersion, DisableAutomaticCompactions: true, L0StopWritesThreshold: 1000}
	setTableOptions(opts)
	db, err := pebble.Open(cfg.Dir, opts)
	require.NoError(t, err)
	for range l0Threshold + 1 {
		require.NoError(t, db.Flush())
		require.NoError(t, db.Set(AppendPrefix([]byte("k")), nil, Sync))
	}
	require.NoError(t, db.Close())
	tables, err := filepath.Glob(filepath.Join(cfg.Dir, "*.sst"))
	require.NoError(t, err)
	table, err := os.ReadFile(tables[0])
	require.NoError(t, err)
	table[0] ^= 0xff
	require.NoError(t, os.WriteFile(tables[0], table, 0o600))

	err = NewBreaker(func(err error) error { return err }).Open(cfg, func(*DB) error { return nil })
	require.True(t, IsBroken(err), "%v", err)
	lock, err := pebble.LockDirectory(cfg.Dir, vfs.Default)
	require.NoError(t, err, "the database is still open")
	require.NoError(t, lock.Close())
}

// A database behind a Breaker must have no blob files, because Pebble panics if it opens a corrupt one.
func TestBreakerOpenWritesNoBlobFiles(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), EnableWAL: true, Logger: slog.New(slog.DiscardHandler)}
	var db *DB
	require.NoError(t, NewBreaker(func(err error) error { return err }).Open(cfg, func(opened *DB) error {
		db = opened
		return nil
	}))
	require.NoError(t, db.Set(AppendPrefix([]byte("k")), make([]byte, 2*valueSeparation.MinimumSize), Sync))
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	for pattern, want := range map[string]int{"*.sst": 1, "*.blob": 0} {
		files, err := filepath.Glob(filepath.Join(cfg.Dir, pattern))
		require.NoError(t, err)
		require.Len(t, files, want)
	}
}
