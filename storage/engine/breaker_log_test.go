package engine_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// reopeningFS lets errorfs inject faults into reused files too.
type reopeningFS struct{ vfs.FS }

func (fs reopeningFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(from, to, category)
	if err != nil {
		return nil, err
	}
	_ = f.Close()
	return fs.OpenReadWrite(to, category)
}

// TestBreakerSurvivesFailedLog fails one operation on a write-ahead log, while flushes switch to new and reused logs.
func TestBreakerSurvivesFailedLog(t *testing.T) {
	for _, kind := range []errorfs.OpKind{
		errorfs.OpCreate, errorfs.OpReuseForWrite, errorfs.OpFileStat, errorfs.OpFileWrite, errorfs.OpFileSyncData,
	} {
		var armed atomic.Bool
		fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == kind && strings.HasSuffix(op.Path, ".log") && armed.Swap(false) {
				return syscall.ENOSPC
			}
			return nil
		}))
		breaker := engine.NewBreaker(func(err error) error { return err })
		var db *engine.DB
		require.NoError(t, breaker.Open(config(reopeningFS{fs}, true), func(opened *engine.DB) error {
			db = opened
			return nil
		}))
		armed.Store(true)
		err := breaker.Do(func() error { return errors.Join(db.Flush(), db.Flush(), db.Flush()) })
		require.ErrorIs(t, err, syscall.ENOSPC, "operation %d", kind)
	}
}
