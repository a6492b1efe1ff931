package pebblefaults

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// These faults end the process.

// blob.FileWriter.Close aborts a file that it has already finished.
func TestFailedBlobSyncCrashes(t *testing.T) {
	requireCrash(t, "blob.(*FileWriter).Close", "the case of blob files in failStop.wrapNew (failstop.go)", func() {
		fs := newFailingFS(vfs.NewMem(), errorfs.OpFileSyncData, ".blob")
		db := open(t, options(fs))
		fs.countdown.Store(1)
		flush(t, db, blobValue, key("a"))
		require.Negative(t, fs.countdown.Load(), "the flush was not repeated")
	})
}

// atomicfs.Marker.Move panics on the goroutine of a flush, where it should call Logger.Fatalf.
func TestFailedDirectorySyncCrashes(t *testing.T) {
	requireCrash(t, "atomicfs.(*Marker).Move", "failStop.OpenDir (failstop.go)", func() {
		var hasNewMarker atomic.Bool
		var isOpen atomic.Bool
		opts := options(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpCreate && strings.Contains(op.Path, "marker.") {
				hasNewMarker.Store(isOpen.Load())
			}
			if op.Kind == errorfs.OpFileSync && op.Path == "db" && hasNewMarker.Load() {
				return errorfs.ErrInjected
			}
			return nil
		})))
		opts.MaxManifestFileSize = 1
		logger := blockingLogger{hasFailed: make(chan struct{})}
		opts.Logger = logger
		db := open(t, opts)
		isOpen.Store(true)
		require.NoError(t, db.Set(key("a"), nil, pebble.NoSync))
		_, err := db.AsyncFlush()
		require.NoError(t, err)
		<-logger.hasFailed
	})
}

// blockingLogger closes hasFailed in Fatalf, and never returns from it.
type blockingLogger struct {
	quietLogger
	hasFailed chan struct{}
}

func (l blockingLogger) Fatalf(string, ...any) {
	close(l.hasFailed)
	select {}
}

// DB.rotateWAL panics while it has released a mutex, which its callers unlock again. No caller can recover from that.
//
// See https://github.com/cockroachdb/pebble/issues/5601 and https://github.com/cockroachdb/pebble/issues/2300.
func TestFailedLogSwitchCrashes(t *testing.T) {
	requireCrash(t, "unlock of unlocked mutex", "failStop.walErrorsFatal (failstop.go)", func() {
		fs := newFailingFS(vfs.NewMem(), errorfs.OpCreate, ".log")
		db := open(t, options(fs))
		fs.countdown.Store(1)
		defer func() {
			_ = recover()
			require.LessOrEqual(t, fs.countdown.Load(), int64(0), "no log was created")
		}()
		_ = db.Flush() // An error would be right.
	})
}

// A failed Open closes the caches, but does not wait for the LSM compaction that it has started.
func TestFailedOpenCrashes(t *testing.T) {
	requireCrash(t, "genericcache", "the cases of failStop.opening in failStop.check and failStop.wrapNew (failstop.go)", func() {
		synctest.Test(t, func(t *testing.T) {
			mem := vfs.NewMem()
			db := open(t, options(mem))
			flush(t, db, "flushed", key("a"))
			require.NoError(t, db.Set(key("a"), []byte("only in the log"), pebble.Sync))
			require.NoError(t, db.Close())

			// Open flushes the log, which starts an LSM compaction. Then it fails to write its options.
			resume := make(chan struct{})
			opts := options(errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, ".sst") {
					<-resume
				}
				if op.Kind == errorfs.OpFileWrite && strings.HasSuffix(op.Path, ".dbtmp") {
					return errorfs.ErrInjected
				}
				return nil
			})))
			opts.DisableAutomaticCompactions = false
			opts.L0CompactionThreshold = 1
			// A failed Open would leave the goroutine of the default scheduler behind.
			opts.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
			failure := make(chan error, 1)
			go func() {
				_, err := pebble.Open("db", opts)
				failure <- err
			}()
			synctest.Wait()
			close(resume)
			require.ErrorIs(t, <-failure, errorfs.ErrInjected)
			synctest.Wait()
		})
	})
}

// DB.reportCorruption panics, because the file cache passes it no metadata for a blob file.
func TestDamagedBlobFooterCrashes(t *testing.T) {
	requireCrash(t, "unknown metadata type", "Config.noBlobFiles (breaker.go), and the check of the footer in checkedfs.go", func() {
		fs := closedWithBlob(t)
		flipByte(t, fs, find(t, fs, ".blob"), -1)
		it, err := open(t, options(fs)).NewIter(nil)
		require.NoError(t, err)
		require.True(t, it.First())
		_, err = it.ValueAndErr()
		require.Error(t, err)
	})
}

// An excise panics if a read view of its range is opened meanwhile, and depends on a memtable.
func TestViewDuringExciseCrashes(t *testing.T) {
	requireCrash(t, "unexpected excise of an EventuallyFileOnlySnapshot", "the lock in NewFileIters (view.go), unless Rewrite needs it", func() {
		var excising atomic.Pointer[pebble.DB]
		db := open(t, options(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileWrite && strings.Contains(op.Path, "MANIFEST") {
				if db := excising.Swap(nil); db != nil {
					db.NewEventuallyFileOnlySnapshot([]pebble.KeyRange{{Start: key("a"), End: key("c")}})
				}
			}
			return nil
		}))))
		flush(t, db, "flushed", key("b"))
		require.NoError(t, db.Set(key("a"), []byte("unflushed"), pebble.NoSync))
		excising.Store(db)
		require.NoError(t, db.Excise(t.Context(), pebble.KeyRange{Start: key("b"), End: key("c")}))
		require.Nil(t, excising.Load(), "no view was opened")
	})
}
