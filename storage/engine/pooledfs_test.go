package engine

import (
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// scarceFS refuses to open more than two files at a time.
type scarceFS struct {
	FS
	numOpen atomic.Int64
}

func (s *scarceFS) Open(name string, opts ...vfs.OpenOption) (File, error) {
	f, err := s.FS.Open(name, opts...)
	if err != nil {
		return nil, err
	}
	if s.numOpen.Add(1) > 2 {
		return nil, fmt.Errorf("too many open files for %s", name)
	}
	return &scarceFile{f, s}, nil
}

type scarceFile struct {
	File
	fs *scarceFS
}

func (f *scarceFile) Close() error {
	f.fs.numOpen.Add(-1)
	return f.File.Close()
}

func TestPooledFilesShareDescriptors(t *testing.T) {
	scarce := &scarceFS{FS: NewMem()}
	pool := newPooledFS(scarce, 2)
	files := map[string]File{}
	for i := range 10 {
		name := fmt.Sprint(i, tableSuffix)
		w, err := pool.Create(name, "")
		require.NoError(t, err)
		_, err = w.Write([]byte(name))
		require.NoError(t, err)
		require.NoError(t, w.Close())
		files[name], err = pool.Open(name, vfs.RandomReadsOption)
		require.NoError(t, err)
		_, err = pool.Open("absent.sst", vfs.RandomReadsOption)
		require.ErrorIs(t, err, fs.ErrNotExist)
	}
	var readers sync.WaitGroup
	for range 8 {
		readers.Go(func() {
			for range 200 {
				for name, f := range files {
					content := make([]byte, len(name))
					_, err := f.ReadAt(content, 0)
					if assert.NoError(t, err) {
						assert.Equal(t, name, string(content))
					}
				}
			}
		})
	}
	readers.Wait()
	for name, f := range files {
		content, err := io.ReadAll(f)
		require.NoError(t, err)
		require.Equal(t, name, string(content))
		require.NoError(t, f.Close())
	}
	require.Zero(t, scarce.numOpen.Load())
	require.Zero(t, pool.numOpen)
}

// A file is opened again by its path, which may lead to another store by then.
func TestReplacedFileIsNotRead(t *testing.T) {
	dir := t.TempDir()
	names := []string{filepath.Join(dir, "1.sst"), filepath.Join(dir, "2.sst")}
	for _, name := range names {
		require.NoError(t, os.WriteFile(name, []byte("own"), 0o600))
	}
	held := newHeldFS(OSFS(), dir, 1, slog.New(slog.DiscardHandler))
	defer held.releaseAll()
	if held.files[names[0]] == nil {
		names[0], names[1] = names[1], names[0]
	}
	pool := newPooledFS(held, 1)
	var files []File
	for _, name := range names {
		f, err := pool.Open(name, vfs.RandomReadsOption)
		require.NoError(t, err)
		t.Cleanup(func() { _ = f.Close() })
		files = append(files, f)
		require.NoError(t, os.Rename(name, name+".covered"))
		require.NoError(t, os.WriteFile(name, []byte("not"), 0o600))
	}
	content := make([]byte, 3)
	_, err := files[0].ReadAt(content, 0)
	require.NoError(t, err)
	require.Equal(t, "own", string(content))
	_, err = files[1].ReadAt(content, 0)
	require.ErrorContains(t, err, "another file has taken the place")
	require.False(t, IsDamage(Damaged(names[1], err)))
}
