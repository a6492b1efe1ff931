package engine_test

import (
	"io"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

func replaceContent(tb testing.TB, fs engine.FS, path string, content []byte) {
	tb.Helper()
	f, err := fs.Create(path, "test")
	require.NoError(tb, err)
	_, err = f.Write(slices.Clone(content))
	require.NoError(tb, err)
	require.NoError(tb, f.Close())
}

func contentOf(tb testing.TB, fs engine.FS, path string) []byte {
	tb.Helper()
	f, err := fs.Open(path)
	require.NoError(tb, err)
	defer f.Close()
	content, err := io.ReadAll(f)
	require.NoError(tb, err)
	return content
}

// TestEveryFailedReadIsReported flips bits all over a table and a blob file. A read must return the right value, or fail
// and report damage. CheckFile must find whatever a read finds.
func TestEveryFailedReadIsReported(t *testing.T) {
	whole := engine.NewCrashableMem()
	key := engine.AppendVersion([]byte("a"), 1, 0)
	value := make([]byte, 700)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	cfg := config(whole, false)
	db, err := engine.Open(cfg)
	require.NoError(t, err)
	require.NoError(t, db.Set(key, value, engine.NoSync))
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	names, err := whole.List(cfg.Dir)
	require.NoError(t, err)
	names = slices.DeleteFunc(names, func(name string) bool { return !engine.IsDataFile(name) })
	require.Len(t, names, 2, "want a table and a blob file")

	for _, name := range names {
		path := cfg.Dir + "/" + name
		failures := 0
		for at, size := 0, len(contentOf(t, whole, path)); at < size; at += 7 {
			cfg := config(whole.CrashClone(engine.CrashCloneCfg{}), false)
			content := contentOf(t, whole, path)
			content[at] ^= 1 << (at % 8)
			replaceContent(t, cfg.FS, path, content)
			var isReported atomic.Bool
			cfg.Fatal = func(err error) { isReported.Store(engine.IsDamage(err)) }
			db, err := engine.Open(cfg)
			if engine.IsDamage(err) {
				continue // Pebble reads the properties of tables in the background.
			}
			require.NoError(t, err)
			if got, closer, err := db.Get(key); err == nil {
				require.Equal(t, value, got, "%s, byte %d", name, at)
				require.NoError(t, closer.Close())
			} else {
				failures++
				require.True(t, isReported.Load(), "%s, byte %d: %v", name, at, err)
				require.True(t, engine.IsDamage(engine.CheckFile(cfg.FS, path, func(int) error { return nil })), "%s, byte %d", name, at)
			}
			_ = db.Close() // It may repeat the error.
		}
		require.Greater(t, failures, 20, name)
	}
}

func FuzzNote(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x00\xff\xff"), []byte("content"))
	f.Fuzz(func(t *testing.T, old, content []byte) {
		fs := engine.NewMem()
		content = content[:min(len(content), 1<<16-1)]
		replaceContent(t, fs, "note", old)
		if got, err := engine.ReadNote(fs, "note"); err == nil {
			require.Contains(t, string(old), string(got))
		}
		note, err := engine.OpenNote(fs, "note")
		require.NoError(t, err)
		require.NoError(t, note.Write(content))
		require.NoError(t, note.Close())
		got, err := engine.ReadNote(fs, "note")
		require.NoError(t, err)
		require.Equal(t, string(content), string(got))
	})
}
