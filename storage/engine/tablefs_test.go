package engine_test

import (
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// countingFS counts the bytes written to files, by the suffix of their names.
type countingFS struct {
	engine.FS
	mu            sync.Mutex
	writes, bytes map[string]int
}

func (fs *countingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	return &countingFile{f, fs, name[strings.LastIndexByte(name, '.')+1:]}, err
}

type countingFile struct {
	vfs.File
	fs   *countingFS
	kind string
}

func (f *countingFile) Write(p []byte) (int, error) {
	f.fs.mu.Lock()
	f.fs.writes[f.kind]++
	f.fs.bytes[f.kind] += len(p)
	f.fs.mu.Unlock()
	return f.File.Write(p)
}

// A flush writes its table and its blob file completely, with few calls of Write.
func TestTablesAreWrittenInLargePieces(t *testing.T) {
	fs := &countingFS{FS: engine.NewMem(), writes: map[string]int{}, bytes: map[string]int{}}
	cfg := config(fs, false)
	cfg.MemTableBytes = 8 << 20 // so that there is one flush
	db, err := engine.Open(cfg)
	require.NoError(t, err)
	const rows = 2000
	random := make([]byte, rows*1000)
	rng := rand.NewChaCha8([32]byte{})
	_, err = rng.Read(random)
	require.NoError(t, err)
	value := func(i, size int) []byte { return random[1000*i:][:size] }
	for i := range rows {
		require.NoError(t, db.Set(engine.AppendVersion([]byte("long"), int64(i+1), 0), value(i, 1000), engine.NoSync))
		require.NoError(t, db.Set(engine.AppendVersion([]byte("short"), int64(i+1), 0), value(i, 200), engine.NoSync))
	}
	require.NoError(t, db.Flush())
	fs.mu.Lock()
	for _, kind := range []string{"sst", "blob"} {
		require.Greater(t, fs.bytes[kind], 200<<10, kind)
		require.Greater(t, fs.bytes[kind]/fs.writes[kind], 32<<10, "%s: %d writes", kind, fs.writes[kind])
	}
	fs.mu.Unlock()
	require.NoError(t, db.Close())

	db, err = engine.Open(cfg)
	require.NoError(t, err)
	for i := range rows {
		for name, size := range map[string]int{"long": 1000, "short": 200} {
			got, closer, err := db.Get(engine.AppendVersion([]byte(name), int64(i+1), 0))
			require.NoError(t, err)
			require.Equal(t, value(i, size), got)
			require.NoError(t, closer.Close())
		}
	}
	require.NoError(t, db.Close())
}

// openCountingFS counts the table files that were created, and those that are still open.
type openCountingFS struct {
	engine.FS
	created, open atomic.Int64
}

func (fs *openCountingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	fs.created.Add(1)
	fs.open.Add(1)
	return &openCountingFile{f, fs}, nil
}

type openCountingFile struct {
	vfs.File
	fs *openCountingFS
}

func (f *openCountingFile) Close() error {
	f.fs.open.Add(-1)
	return f.File.Close()
}

// TestTablesThatFailAreClosed fills the disk while an .sst file is being written. The file must be closed exactly once,
// so that its disk space can be freed.
func TestTablesThatFailAreClosed(t *testing.T) {
	random := make([]byte, 2000*200)
	_, err := rand.NewChaCha8([32]byte{}).Read(random)
	require.NoError(t, err)
	failures := int64(0)
	for _, size := range []int{10, 200} { // tables smaller and larger than the write buffer
		for at := range int64(4) {
			var writes atomic.Int64
			full := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".sst") && writes.Add(1) == at {
					return syscall.ENOSPC
				}
				return nil
			}))
			fs := &openCountingFS{FS: full}
			cfg := config(fs, false)
			cfg.MemTableBytes = 8 << 20 // so that there is one flush
			db, err := engine.Open(cfg)
			require.NoError(t, err)
			for i := range 2000 {
				require.NoError(t, db.Set(engine.AppendVersion([]byte("k"), int64(i+1), 0), random[200*i:][:size], engine.NoSync))
			}
			require.NoError(t, db.Flush())
			require.Zero(t, fs.open.Load(), "a table is still open after write %d failed, with rows of %d bytes", at, size)
			failed := int64(0)
			if at > 0 && at <= writes.Load() {
				failed++
			}
			require.Equal(t, 1+failed, fs.created.Load())
			failures += failed
			require.NoError(t, db.Close())
		}
	}
	require.EqualValues(t, 4, failures)
}
