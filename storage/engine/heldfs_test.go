package engine

import (
	"io"
	"io/fs"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// A held file stays readable after somebody else has deleted it, but not after the database has.
func TestHeldFiles(t *testing.T) {
	mem := NewMem()
	write := func(to FS, path string) {
		f, err := to.Create(path, "")
		require.NoError(t, err)
		_, err = f.Write([]byte("content"))
		require.NoError(t, err)
		require.NoError(t, f.Close())
	}
	require.NoError(t, mem.MkdirAll("db", 0o700))
	write(mem, "db/1.sst")
	var log strings.Builder
	held := newHeldFS(mem, "db", 3, slog.New(slog.NewTextHandler(&log, nil)))
	requireUnheld := func(want int) {
		numHeld, numUnheld := (&DB{held: held}).HeldFiles()
		require.Equal(t, 3, numHeld)
		require.Equal(t, want, numUnheld)
	}
	write(held, "other.sst")
	write(held, "db/MANIFEST")
	write(held, "db/2.blob")
	write(held, "db/obsolete.sst")
	require.Empty(t, log.String())
	require.NoError(t, held.Link("other.sst", "db/3.sst"))
	requireUnheld(1)
	require.NoError(t, held.Remove("db/obsolete.sst")) // 3.sst takes its place.
	requireUnheld(0)
	write(held, "db/4.sst")
	require.Equal(t, 1, strings.Count(log.String(), "more files than it may hold open"))
	require.NoError(t, mem.RemoveAll("db"))
	require.NoError(t, mem.Remove("other.sst"))

	for _, path := range []string{"db/1.sst", "db/2.blob", "db/3.sst", "db/1.sst"} {
		f, err := held.Open(path)
		require.NoError(t, err)
		content, err := io.ReadAll(f)
		require.NoError(t, err)
		require.Equal(t, "content", string(content))
		require.NoError(t, f.Close())
	}
	require.Error(t, held.Remove("db/1.sst"))
	for _, path := range []string{"db/1.sst", "db/4.sst", "other.sst"} {
		_, err := held.Open(path)
		require.ErrorIs(t, err, errDeleted, path)
	}
	_, err := held.Open("db/MANIFEST")
	require.ErrorIs(t, err, fs.ErrNotExist)
	held.releaseAll()
	_, err = held.Open("db/2.blob")
	require.ErrorIs(t, err, errDeleted)
}

// Once the directory is gone, a file that is not held fails only its reader. Before that, its loss is damage.
func TestReadOfUnheldFile(t *testing.T) {
	for _, isDirGone := range []bool{true, false} {
		mem := NewMem()
		var hasFailed atomic.Bool
		db, err := Open(Config{
			Dir: "db", FS: mem, CacheBytes: 1 << 20, MemTableBytes: 1 << 20, HoldFiles: true,
			Logger: slog.New(slog.DiscardHandler), Fatal: func(error) { hasFailed.Store(true) },
		})
		require.NoError(t, err)
		key := AppendPrefix([]byte("k"))
		require.NoError(t, db.Set(key, make([]byte, 100<<10), NoSync))
		require.NoError(t, db.Flush())
		names, err := mem.List("db")
		require.NoError(t, err)
		for _, name := range names {
			if strings.HasSuffix(name, blobSuffix) {
				require.NoError(t, db.held.Remove("db/"+name))
			}
		}
		if isDirGone {
			require.NoError(t, mem.RemoveAll("db"))
		}
		_, err = db.GetCopy(key)
		require.Error(t, err)
		require.Equal(t, !isDirGone, IsDamage(err))
		require.Equal(t, !isDirGone, hasFailed.Load())
		require.NoError(t, db.Close())
	}
}
