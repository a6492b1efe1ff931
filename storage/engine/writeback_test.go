package engine

import (
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/headroom"
)

// portionFS records the sizes of the portions in which flushes reach the disk.
type portionFS struct {
	FS
	mu    sync.Mutex
	sizes []int64
}

func (fs *portionFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, category)
	if err != nil || category != flushCategory {
		return f, err
	}
	return &portionFile{File: f, fs: fs}, nil
}

type portionFile struct {
	vfs.File
	fs     *portionFS
	synced int64
}

// SyncTo answers as on ext4, whatever the test's file system is.
func (f *portionFile) SyncTo(length int64) (fullSync bool, err error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	if length > f.synced {
		f.fs.sizes = append(f.fs.sizes, length-f.synced)
		f.synced = length
	}
	return false, nil
}

// A calm database flushes in small portions. One with a debt needs the disk's operations, and takes full ones.
func TestPortionsFollowTheDebt(t *testing.T) {
	flush := func(numRows int) []int64 {
		fs := &portionFS{FS: vfs.Default}
		db, err := Open(Config{
			Dir: t.TempDir(), FS: fs, MemTableBytes: 32 << 20,
			Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
		})
		require.NoError(t, err)
		rng := rand.NewChaCha8([32]byte{})
		value := make([]byte, 1000)
		batch := db.NewBatch()
		for i := range numRows {
			_, _ = rng.Read(value)
			require.NoError(t, batch.Set(AppendVersion([]byte("key"), int64(i+1), 0), value, nil))
		}
		require.NoError(t, db.Commit(batch))
		require.NoError(t, batch.Close())
		require.NoError(t, db.Flush())
		require.NoError(t, db.Close())
		require.NotEmpty(t, fs.sizes)
		return fs.sizes
	}
	require.Less(t, slices.Max(flush(3000)), int64(portionBytes*3/4))
	require.GreaterOrEqual(t, flush(30_000)[0], int64(portionBytes))
}

// An unpaced database leaves the syncs to Pebble, which asks for none below a mebibyte.
func TestUnpacedFlushHasNoPortions(t *testing.T) {
	fs := &portionFS{FS: vfs.Default}
	db, err := Open(Config{
		Dir: t.TempDir(), FS: fs, MemTableBytes: 32 << 20, IsRestore: true,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	value := make([]byte, 2*portionBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	require.NoError(t, db.Set(AppendVersion([]byte("key"), 1, 0), value, NoSync))
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	require.Empty(t, fs.sizes)
}

// A flush takes a disk with a known limit in steps of its allowance, even if its values are larger.
func TestPortionsFollowTheLimit(t *testing.T) {
	flush := func(limits headroom.Limits) []int64 {
		fs := &portionFS{FS: vfs.Default}
		disk := headroom.New(headroom.Config{
			Limits: limits, Clock: clock.Real{}, Logger: slog.New(slog.DiscardHandler), ProcessorWait: headroom.ProcessorWait,
		})
		db, err := Open(Config{
			Dir: t.TempDir(), FS: fs, MemTableBytes: 32 << 20, Disk: disk,
			Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
		})
		require.NoError(t, err)
		value := make([]byte, 1<<20)
		_, _ = rand.NewChaCha8([32]byte{}).Read(value)
		batch := db.NewBatch()
		require.NoError(t, batch.Set(AppendVersion([]byte("key"), 1, 0), value, nil))
		require.NoError(t, db.Commit(batch))
		require.NoError(t, batch.Close())
		require.NoError(t, db.Flush())
		require.NoError(t, db.Close())
		return fs.sizes
	}
	require.EqualValues(t, smallPortionBytes, flush(headroom.Limits{IsNone: true})[0])
	require.Equal(t, slices.Repeat([]int64{128 << 10}, 8), flush(headroom.Limits{BytesPerSecond: 100 * 128 << 10}))
}

// A disk that delays each portion gets large ones. One that lacks bandwidth does not, although it writes in bursts.
func TestPortionsFollowTheSpeed(t *testing.T) {
	var w writeback
	now := time.Unix(0, 0)
	for range 200 {
		w.handOver(w.portion(now), now)
		now = now.Add(5 * time.Millisecond)
	}
	require.EqualValues(t, maxPortionBytes, w.portion(now))

	// Linux now allows 15 MB/s, in slices of 100 ms.
	var allowedBytes int64
	for slice := range 50 {
		for allowedBytes += 1_500_000; allowedBytes > 0; {
			bytes := w.portion(now)
			if slice >= 10 {
				require.EqualValues(t, portionBytes, bytes)
			}
			w.handOver(bytes, now)
			allowedBytes -= bytes
		}
		now = now.Add(100 * time.Millisecond)
	}
}

// The speed is that of the files' own portions. No time passes here, so the disk is as quick as can be.
func TestWritesRaiseTheSpeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := &portionFS{FS: vfs.NewMem()}
		file, err := fs.Create("table", flushCategory)
		require.NoError(t, err)
		f := &portionedFile{File: file, pace: new(writeback)}
		for range 256 {
			_, err := f.Write(make([]byte, writeBufferBytes))
			require.NoError(t, err)
		}
		require.NoError(t, f.Close())
		require.EqualValues(t, portionBytes, fs.sizes[0])
		require.EqualValues(t, maxPortionBytes, slices.Max(fs.sizes))
	})
}
