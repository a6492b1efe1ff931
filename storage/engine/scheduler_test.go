package engine

import (
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// heldCompactionsFS keeps LSM compactions from creating files until release is closed.
type heldCompactionsFS struct {
	FS
	freeBytes uint64
	release   chan struct{}
	numHeld   atomic.Int64
}

func (h *heldCompactionsFS) Create(name string, category vfs.DiskWriteCategory) (File, error) {
	if strings.Contains(string(category), "compaction") {
		h.numHeld.Add(1)
		<-h.release
	}
	return h.FS.Create(name, category)
}

func (h *heldCompactionsFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: h.freeBytes, TotalBytes: 1 << 40}, nil
}

func TestCompactionsOverlap(t *testing.T) {
	for _, c := range []struct {
		name      string
		threads   int
		freeBytes uint64
		want      int64
	}{
		{name: "many processors", threads: 8, freeBytes: 1 << 40, want: 2},
		{name: "two processors", threads: 5, freeBytes: 1 << 40, want: 1},
		{name: "little room", threads: 8, freeBytes: roomPerCompactionBytes, want: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(c.threads))
			synctest.Test(t, func(t *testing.T) {
				fs := &heldCompactionsFS{FS: NewMem(), freeBytes: c.freeBytes, release: make(chan struct{})}
				db, err := Open(Config{
					Dir: "db", FS: fs, CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
					Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
				})
				require.NoError(t, err)
				defer func() { require.NoError(t, db.Close()) }()
				// Pile up flushes in two separate ranges of keys.
				for _, span := range []string{"a", "b"} {
					for range l0Threshold {
						for i := range 2 {
							require.NoError(t, db.Set(AppendPrefix(fmt.Append(nil, span, i)), []byte("v"), NoSync))
						}
						require.NoError(t, db.Flush())
						synctest.Wait()
					}
				}
				assert.Equal(t, c.want, fs.numHeld.Load())

				// No timer is needed to start the compactions that had to wait.
				close(fs.release)
				synctest.Wait()
				require.Less(t, db.Metrics().Levels[0].Sublevels, int32(l0Threshold/2))
			})
		})
	}
}

// backloggedDB asks for four LSM compactions.
type backloggedDB struct{ pebble.DBForCompaction }

func (backloggedDB) GetAllowedWithoutPermission() int { return 4 }

func (backloggedDB) GetWaitingCompaction() (bool, pebble.WaitingCompaction) {
	return false, pebble.WaitingCompaction{}
}

func TestBusyDiskGetsOneCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		opts := pebble.Options{EventListener: &pebble.EventListener{}}
		var pace writeback
		setScheduler(&opts, &Config{FS: NewMem()}, &pace, 4)
		s := opts.Experimental.CompactionScheduler
		s.Register(1, backloggedDB{})
		defer s.Unregister()
		isGranted, _ := s.TrySchedule()
		require.True(t, isGranted)
		for _, c := range []struct {
			numSlow   int64
			isGranted bool
		}{{5, false}, {1, true}, {10, false}} {
			pace.numPortions.Add(10)
			pace.numSlow.Add(c.numSlow)
			s.UpdateGetAllowedWithoutPermission()
			synctest.Wait()
			isGranted, _ := s.TrySchedule()
			require.Equal(t, c.isGranted, isGranted, "%d of 10 portions were slow", c.numSlow)
		}
	})
}

// askedFS answers each question for the free space with the next value from freeBytes.
type askedFS struct {
	FS
	freeBytes chan uint64
}

func (a askedFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: <-a.freeBytes, TotalBytes: 1 << 40}, nil
}

// TestOutdatedDecisionIsDropped lets the disk change after a flush has found it quick.
func TestOutdatedDecisionIsDropped(t *testing.T) {
	const (
		ample  = 1 << 40
		scarce = roomPerCompactionBytes
	)
	type database struct {
		flush, endCompaction, slowDown func()
		// answer tells the scheduler the free space, if it is asking.
		answer func(freeBytes uint64)
	}
	for _, c := range []struct {
		name      string
		then      func(database)
		isGranted bool
	}{
		{name: "no change", isGranted: true, then: func(d database) {
			d.answer(ample)
			d.endCompaction()
			d.answer(ample)
		}},
		{name: "answer after the next flush", then: func(d database) {
			d.slowDown()
			d.flush()
			d.answer(ample)
		}},
		{name: "full without a flush", then: func(d database) {
			d.answer(ample)
			d.endCompaction()
			d.answer(scarce)
		}},
		{name: "busy without a flush", then: func(d database) {
			d.answer(ample)
			d.slowDown()
			d.endCompaction()
			d.answer(ample)
		}},
		{name: "busy at the last flush", then: func(d database) {
			d.answer(ample)
			d.slowDown()
			d.flush()
			d.endCompaction()
			d.answer(ample)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				opts := pebble.Options{EventListener: &pebble.EventListener{}}
				var pace writeback
				fs := askedFS{freeBytes: make(chan uint64)}
				setScheduler(&opts, &Config{FS: fs}, &pace, 4)
				s := opts.Experimental.CompactionScheduler
				s.Register(1, backloggedDB{})
				defer s.Unregister()
				isGranted, _ := s.TrySchedule()
				require.True(t, isGranted)

				s.UpdateGetAllowedWithoutPermission()
				c.then(database{
					flush:         s.UpdateGetAllowedWithoutPermission,
					endCompaction: func() { opts.EventListener.CompactionEnd(pebble.CompactionInfo{}) },
					slowDown: func() {
						pace.numPortions.Add(1)
						pace.numSlow.Add(1)
					},
					answer: func(freeBytes uint64) {
						synctest.Wait()
						select {
						case fs.freeBytes <- freeBytes:
						default:
						}
						synctest.Wait()
					},
				})
				isGranted, _ = s.TrySchedule()
				require.Equal(t, c.isGranted, isGranted)
			})
		})
	}
}
