package engine_test

import (
	"context"
	"crypto/rand"
	"os"
	"path"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

func writeBlob(t *testing.T, db *engine.DB) {
	t.Helper()
	key := engine.AppendVersion([]byte("k"), 1, 0)
	value := make([]byte, 100<<10)
	_, _ = rand.Read(value)
	require.NoError(t, db.Set(key, value, engine.NoSync))
	require.NoError(t, db.Flush())
}

// An iterator holds the old files when the wait begins, and the blob file outlasts its table.
func TestAwaitDeletionsOfHeldBlobFile(t *testing.T) {
	var isWaiting, isRemoving, isReleased atomic.Bool
	var closeIterator func()
	released := make(chan struct{})
	release := sync.OnceFunc(func() { isReleased.Store(true); close(released) })
	defer release()
	db := open(t, engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		switch isBlob := path.Ext(op.Path) == ".blob"; {
		case op.Kind == errorfs.OpRemove && isBlob:
			isRemoving.Store(true)
			<-released
		case op.Kind == errorfs.OpStat && isBlob && isRemoving.Load():
			release()
		case op.Kind == errorfs.OpStat && isWaiting.CompareAndSwap(true, false):
			closeIterator()
		}
		return nil
	})), false)
	writeBlob(t, db)
	it, err := db.NewIter(&engine.IterOptions{})
	require.NoError(t, err)
	closeIterator = func() { assert.NoError(t, it.Close()) }
	require.NoError(t, db.Rewrite(t.Context()))

	isWaiting.Store(true)
	require.NoError(t, db.AwaitDeletions(t.Context()))
	require.True(t, isReleased.Load(), "the blob file is still there")
}

// A snapshot's iterator outlasts the rewrite, and nobody writes afterwards.
func TestAwaitDeletionsInIdleDatabase(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	db := open(t, engine.NewMem(), false)
	writeBlob(t, db)
	it, err := engine.NewFileIter(ctx, db, engine.AppendPrefix([]byte("a")), engine.AppendPrefix([]byte("z")))
	require.NoError(t, err)
	require.NoError(t, db.Rewrite(ctx))
	require.Eventually(t, func() bool {
		m := db.Metrics()
		return m.Compact.NumInProgress == 0 && m.Table.PendingStatsCollectionCount == 0 && m.Table.ObsoleteCount == 0
	}, time.Minute, time.Millisecond)
	require.Positive(t, db.Metrics().Table.ZombieCount)
	require.NoError(t, it.Close())
	require.NoError(t, db.AwaitDeletions(ctx))
}

func TestAwaitDeletionsReportsFailure(t *testing.T) {
	for _, suffix := range []string{".sst", ".blob"} {
		t.Run(suffix, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			var isMended atomic.Bool
			var refused atomic.Pointer[string]
			fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == errorfs.OpRemove && path.Ext(op.Path) == suffix && !isMended.Load() {
					refused.Store(&op.Path)
					return syscall.EPERM
				}
				return nil
			}))
			db := open(t, fs, false)
			writeBlob(t, db)
			require.NoError(t, db.Rewrite(ctx))
			require.ErrorIs(t, db.AwaitDeletions(ctx), syscall.EPERM)

			isMended.Store(true)
			require.NoError(t, db.AwaitDeletions(ctx))
			_, err := fs.Stat(*refused.Load())
			require.ErrorIs(t, err, os.ErrNotExist)
		})
	}
}
