package engine_test

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// TestBadReadDuringOpen spoils each read of the manifest or the write-ahead log in turn. Open may fail, but must not
// lose rows.
func TestBadReadDuringOpen(t *testing.T) {
	for _, files := range []string{"MANIFEST", ".log"} {
		t.Run(files, func(t *testing.T) {
			for read, spoiled := int64(1), true; spoiled; read++ {
				mem := engine.NewCrashableMem()
				fs := &badReadFS{FS: mem, nameSubstring: files, corrupts: true}
				cfg := config(fs, files == ".log")
				db, err := engine.Open(cfg)
				require.NoError(t, err)
				set(t, db, 'a', 0, 10, "a")
				if !cfg.EnableWAL {
					require.NoError(t, db.Flush())
				}
				require.NoError(t, db.Close())

				fs.countdown.Store(read)
				if db, err = engine.Open(cfg); err == nil {
					require.NoError(t, db.Close())
				}
				spoiled = fs.countdown.Load() <= 0
				require.True(t, spoiled || (read > 1 && err == nil))
				require.False(t, engine.IsBroken(err))
				require.Equal(t, map[string]int{"a": 10}, spanValues(t, open(t, mem, cfg.EnableWAL), 'a'), "read %d", read)
			}
		})
	}
}

// TestBadReadDuringCompaction spoils each read of an LSM compaction in turn. The last row is an older version of a key,
// so its value is in a block of its own.
func TestBadReadDuringCompaction(t *testing.T) {
	for _, corrupts := range []bool{false, true} {
		t.Run(fmt.Sprintf("corrupts=%t", corrupts), func(t *testing.T) {
			for read, spoiled := int64(1), true; spoiled; read++ {
				mem := engine.NewCrashableMem()
				fs := &badReadFS{FS: mem, nameSubstring: ".sst", corrupts: corrupts}
				breaker := engine.NewBreaker(func(err error) error { return err })
				cfg := config(fs, false)
				cfg.CacheBytes = 1
				cfg.Fatal = breaker.Fatal
				db, err := engine.Open(cfg)
				require.NoError(t, err)
				flushVersions(t, db)
				lower, upper := spanBounds('a')

				fs.countdown.Store(read)
				err = breaker.Do(func() error { return errors.Join(db.Compact(t.Context(), lower, upper), db.Close()) })
				spoiled = fs.countdown.Load() <= 0
				require.True(t, spoiled || (read > 1 && err == nil))
				// After a failure Do returns early. Give Pebble a chance to do harm.
				for range 1000 {
					runtime.Gosched()
				}
				rows := spanValues(t, open(t, mem.CrashClone(engine.CrashCloneCfg{}), false), 'a')
				require.Equal(t, map[string]int{"a": 1, "new": 1, "old": 1}, rows, "read %d", read)
			}
		})
	}
}

// TestBadReadDuringBreakerOpen is like TestBadReadDuringCompaction, but runs during Breaker.Open, where a corrupt block
// does not stop the database. Breaker.Open must close the database, however often the LSM compaction is retried.
func TestBadReadDuringBreakerOpen(t *testing.T) {
	for read, spoiled := int64(1), true; spoiled; read++ {
		mem := engine.NewMem()
		fs := &badReadFS{FS: mem, nameSubstring: ".sst", corrupts: true}
		cfg := config(fs, false)
		cfg.CacheBytes = 1
		var db *engine.DB
		err := engine.NewBreaker(func(err error) error { return err }).Open(cfg, func(opened *engine.DB) (err error) {
			db = opened
			flushVersions(t, db)
			lower, upper := spanBounds('a')
			fs.countdown.Store(read)
			for range 20 { // more than maxBackgroundErrors
				err = db.Compact(t.Context(), lower, upper)
			}
			spoiled = fs.countdown.Swap(0) <= 0
			return err
		})
		require.NotErrorIs(t, err, engine.ErrStillOpen, "read %d", read)
		require.True(t, spoiled || (read > 1 && err == nil))
		if err == nil {
			require.NoError(t, db.Close())
		}
		require.Equal(t, map[string]int{"a": 1, "new": 1, "old": 1}, spanValues(t, open(t, mem, false), 'a'), "read %d", read)
	}
}

// flushVersions writes two overlapping tables, whose last row is an older version of a key.
func flushVersions(t *testing.T, db *engine.DB) {
	t.Helper()
	for range 2 {
		require.NoError(t, db.Set(engine.AppendVersion([]byte("a1"), 1, 0), []byte("a"), engine.NoSync))
		require.NoError(t, db.Set(engine.AppendVersion([]byte("a2"), 2, 0), []byte("new"), engine.NoSync))
		require.NoError(t, db.Set(engine.AppendVersion([]byte("a2"), 1, 0), []byte("old"), engine.NoSync))
		require.NoError(t, db.Flush())
	}
}

// TestDamagedManifest spoils each byte of a manifest in turn. Only damage to the last record may pass for a torn write.
func TestDamagedManifest(t *testing.T) {
	mem := engine.NewCrashableMem()
	db := open(t, mem, true)
	flushVersions(t, db)
	_, synced := manifest(t, mem, "db")
	set(t, db, 'b', 0, 1, "b")
	require.NoError(t, db.Flush())
	path, whole := manifest(t, mem, "db")
	openWith := func(content []byte) error {
		fs := mem.CrashClone(engine.CrashCloneCfg{})
		f, err := fs.Create(path, "unspecified")
		require.NoError(t, err)
		_, err = f.Write(bytes.Clone(content))
		require.NoError(t, errors.Join(err, f.Close()))
		db, err := engine.Open(config(fs, true))
		if err != nil {
			return err
		}
		return db.Close()
	}
	for i := range whole {
		content := bytes.Clone(whole)
		content[i] ^= 0xff
		if err := openWith(content); i < len(synced) {
			require.True(t, engine.IsBroken(err), "byte %d: %v", i, err)
		} else {
			require.NoError(t, errors.Join(err, openWith(whole[:i])), "byte %d", i)
		}
	}
}
