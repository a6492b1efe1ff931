package raftlog

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// badReadFS flips a bit of the byte at offset, in the read of that byte that brings countdown to zero.
type badReadFS struct {
	engine.FS
	offset    int64
	countdown int
}

func (fs *badReadFS) Open(name string, opts ...vfs.OpenOption) (engine.File, error) {
	f, err := fs.FS.Open(name, opts...)
	return &badReadFile{File: f, fs: fs}, err
}

func (fs *badReadFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (engine.File, error) {
	f, err := fs.FS.OpenReadWrite(name, category, opts...)
	return &badReadFile{File: f, fs: fs}, err
}

type badReadFile struct {
	engine.File
	fs     *badReadFS
	offset int64
}

func (f *badReadFile) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, f.offset)
	f.offset += int64(n)
	return n, err
}

func (f *badReadFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.File.ReadAt(p, offset)
	if i := f.fs.offset - offset; i >= 0 && i < int64(n) {
		if f.fs.countdown--; f.fs.countdown == 0 {
			p[i] ^= 1
		}
	}
	return n, err
}

// TestBadReadDuringOpen spoils each read of the last record in turn. Open may fail, but must not lose the record.
func TestBadReadDuringOpen(t *testing.T) {
	for read, spoiled := 1, true; spoiled; read++ {
		t.Run("", func(t *testing.T) {
			spoiled = false
			mem := engine.NewMem()
			_, ends := writeSmallLog(t, mem)
			fs := &badReadFS{FS: mem, offset: ends[5] - 1, countdown: read}
			f, err := Open(Config{Dir: testDir, FS: fs})
			spoiled = fs.countdown <= 0
			require.True(t, spoiled || (read > 1 && err == nil))
			if err == nil {
				write(t, f, Change{Group: 2, HardState: []byte("later")})
				require.NoError(t, f.Close())
			}
			f = openFiles(t, mem, 1<<20)
			require.Contains(t, render(t, f), "value 5")
			require.NoError(t, f.Close())
		})
	}
}

// TestBadReadOfEntry checks that Read notices a wrong byte anywhere in an entry.
func TestBadReadOfEntry(t *testing.T) {
	fs := &badReadFS{FS: engine.NewMem()}
	writeSmallLog(t, fs)
	f := openFiles(t, fs, 1<<20)
	p := f.find(1).at(1)
	for i := range entryHeaderBytes + int64(p.length) {
		fs.offset = p.offset + i
		fs.countdown = 1
		require.ErrorContains(t, f.Read(1, 1, 2, func(*raftpb.Entry) bool { return true }), "is damaged", "byte %d", i)
	}
	require.NoError(t, f.Close())
}
