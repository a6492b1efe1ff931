package engine_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
)

// batchKey returns the key of a row of the i-th batch. Each batch has three rows, so that a partial batch can
// be detected.
func batchKey(i, row int) []byte {
	return engine.AppendVersion(fmt.Appendf(nil, "row%d", row), int64(i+1), 0)
}

func commitBatch(t *testing.T, db *engine.DB, i int, rng *rand.Rand, sync bool) {
	t.Helper()
	b := db.NewBatch()
	for row := range 3 {
		value := binary.BigEndian.AppendUint32(nil, uint32(i))
		value = append(value, bytes.Repeat([]byte{'x'}, rng.IntN(2000))...)
		require.NoError(t, b.Set(batchKey(i, row), value, nil))
	}
	how := engine.NoSync
	if sync {
		how = engine.Sync
	}
	require.NoError(t, b.Commit(how))
	require.NoError(t, b.Close())
}

// countBatches returns the number of batches in db. It checks that each is complete, and that none is missing.
func countBatches(t *testing.T, db *engine.DB) int {
	t.Helper()
	var counts [3]int
	for row := range counts {
		for {
			value, closer, err := db.Get(batchKey(counts[row], row))
			if errors.Is(err, engine.ErrNotFound) {
				break
			}
			require.NoError(t, err)
			require.EqualValues(t, counts[row], binary.BigEndian.Uint32(value))
			require.NoError(t, closer.Close())
			counts[row]++
		}
	}
	require.Equal(t, counts[0], counts[1], "a batch is incomplete")
	require.Equal(t, counts[0], counts[2], "a batch is incomplete")

	// There must be no rows after the first missing batch.
	it, err := db.NewIter(nil)
	require.NoError(t, err)
	rows := 0
	for ok := it.First(); ok; ok = it.Next() {
		rows++
	}
	require.NoError(t, it.Close())
	require.Equal(t, 3*counts[0], rows, "there are rows after a missing batch")
	return counts[0]
}

// TestLosingPower checks that a prefix of the batches survives a power loss. The prefix must include every batch that
// was acknowledged as durable, and no partial batch.
func TestLosingPower(t *testing.T) {
	for _, log := range []bool{true, false} {
		t.Run(fmt.Sprintf("log=%t", log), func(t *testing.T) {
			lost := 0
			for seed := range uint64(15) {
				t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
					lost += losePower(t, log, rand.New(rand.NewPCG(seed, 0)))
				})
			}
			require.Positive(t, lost, "no crash lost a batch")
		})
	}
}

func losePower(t *testing.T, log bool, rng *rand.Rand) (lost int) {
	t.Helper()
	fs := engine.NewCrashableMem()
	committed := 0
	durable := 0
	for range 4 {
		db, err := engine.Open(config(fs, log))
		require.NoError(t, err)
		for range rng.IntN(120) {
			sync := log && rng.IntN(4) == 0
			commitBatch(t, db, committed, rng, sync)
			committed++
			if sync {
				durable = committed
			}
			if rng.IntN(60) == 0 {
				require.NoError(t, db.Flush())
				durable = committed
			}
		}
		// Lose power here. Closing the database afterwards affects only the discarded file system.
		left := fs.CrashClone(engine.CrashCloneCfg{UnsyncedDataPercent: 25 * rng.IntN(5), RNG: rng})
		require.NoError(t, db.Close())
		fs = left

		db, err = engine.Open(config(fs, log))
		require.NoError(t, err)
		n := countBatches(t, db)
		require.GreaterOrEqual(t, n, durable, "of %d batches", committed)
		require.LessOrEqual(t, n, committed)
		require.NoError(t, db.Close())
		lost += committed - n
		committed = n
	}
	return lost
}

// TestDurableReads checks that an iterator with OnlyReadGuaranteedDurable sees only data that would survive a power
// loss.
func TestDurableReads(t *testing.T) {
	db := open(t, engine.NewMem(), false)
	commitBatch(t, db, 0, rand.New(rand.NewPCG(1, 1)), false)
	durable := func() bool {
		it, err := db.NewIter(&engine.IterOptions{OnlyReadGuaranteedDurable: true})
		require.NoError(t, err)
		ok := it.First()
		require.NoError(t, it.Close())
		return ok
	}
	require.False(t, durable())
	require.NoError(t, db.Flush())
	require.True(t, durable())
}

// TestOnFlush checks that Config.OnFlush is called after a flush.
func TestOnFlush(t *testing.T) {
	cfg := config(engine.NewMem(), false)
	var flushes atomic.Int32
	cfg.OnFlush = func() { flushes.Add(1) }
	db, err := engine.Open(cfg)
	require.NoError(t, err)
	commitBatch(t, db, 0, rand.New(rand.NewPCG(1, 1)), false)
	require.Zero(t, flushes.Load())
	require.NoError(t, db.Flush())
	require.EqualValues(t, 1, flushes.Load())
	require.NoError(t, db.Close())
}

// TestFailedLog injects a write error into the write-ahead log. Fatal must be called, and the commit must not succeed.
func TestFailedLog(t *testing.T) {
	broken := errors.New("the disk is gone")
	var breakNow atomic.Bool
	fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if breakNow.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite && strings.HasSuffix(op.Path, ".log") {
			return broken
		}
		return nil
	}))
	cfg := config(fs, true)
	fatal := make(chan error, 10)
	cfg.Fatal = func(err error) { fatal <- err }
	db, err := engine.Open(cfg)
	require.NoError(t, err)
	rng := rand.New(rand.NewPCG(1, 1))
	commitBatch(t, db, 0, rng, true)

	breakNow.Store(true)
	ended := make(chan struct{})
	acknowledged := false
	go func() {
		defer close(ended)
		b := db.NewBatch()
		_ = b.Set(batchKey(1, 0), nil, nil)
		acknowledged = b.Commit(engine.Sync) == nil
	}()
	require.ErrorContains(t, <-fatal, broken.Error())
	<-ended
	require.False(t, acknowledged)
	// Do not close the failed database, because Close may never return.
}

// TestFailedBlobFile makes the operations on a blob file fail, one at a time. Fatal must be called, and the flush must
// not finish.
func TestFailedBlobFile(t *testing.T) {
	broken := errors.New("the disk is gone")
	// flush flushes a large value to a blob file, and injects an error into file operation number failAt (0 for none).
	flush := func(failAt int64) (ops int64, flushed <-chan struct{}, fatal chan error) {
		var count atomic.Int64
		fs := engine.WrapFaulty(engine.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			written := op.Kind.ReadOrWrite() == errorfs.OpIsWrite || op.Kind == errorfs.OpFileClose
			if written && op.Kind != errorfs.OpCreate && strings.HasSuffix(op.Path, ".blob") && count.Add(1) == failAt {
				return broken
			}
			return nil
		}))
		cfg := config(fs, false)
		fatal = make(chan error, 10)
		cfg.Fatal = func(err error) { fatal <- err }
		db, err := engine.Open(cfg)
		require.NoError(t, err)
		b := db.NewBatch()
		require.NoError(t, b.Set(batchKey(0, 0), make([]byte, 10_000), nil))
		require.NoError(t, b.Commit(engine.NoSync))
		flushed, err = db.AsyncFlush()
		require.NoError(t, err)
		if failAt == 0 {
			<-flushed
			require.NoError(t, db.Close())
		} // A failed database stays open, because Close may never return.
		return count.Load(), flushed, fatal
	}
	ops, _, _ := flush(0)
	require.GreaterOrEqual(t, ops, int64(2))
	// Fail each operation in turn. Skip the last one, because it only closes a read-only file.
	for at := int64(1); at < ops; at++ {
		_, flushed, fatal := flush(at)
		require.ErrorIs(t, <-fatal, broken, "operation %d", at)
		select {
		case <-flushed:
			t.Fatal("the flush finished despite the failure")
		default:
		}
	}
}

// TestDamagedFile reads from a table that was changed on disk: the read fails, and Fatal is called.
func TestDamagedFile(t *testing.T) {
	fs := engine.NewMem()
	cfg := config(fs, false)
	db, err := engine.Open(cfg)
	require.NoError(t, err)
	rng := rand.New(rand.NewPCG(1, 1))
	for i := range 50 {
		commitBatch(t, db, i, rng, false)
	}
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())

	names, err := fs.List("db")
	require.NoError(t, err)
	tables := 0
	for _, name := range names {
		if filepath.Ext(name) == ".sst" {
			damage(t, fs, filepath.Join("db", name))
			tables++
		}
	}
	require.Positive(t, tables)

	var fatal atomic.Pointer[error]
	cfg.Fatal = func(err error) { fatal.Store(&err) }
	db, err = engine.Open(cfg)
	require.NoError(t, err)
	it, err := db.NewIter(nil)
	require.NoError(t, err)
	for ok := it.First(); ok; ok = it.Next() {
		_ = ok
	}
	require.Error(t, it.Error())
	require.Error(t, it.Close())
	require.NotNil(t, fatal.Load())
	require.ErrorContains(t, *fatal.Load(), ".sst is damaged: corrupt data")
	require.NoError(t, db.Close())
}

// damage changes one byte near the beginning of a file.
func damage(t *testing.T, fs engine.FS, path string) {
	t.Helper()
	f, err := fs.Open(path)
	require.NoError(t, err)
	info, err := f.Stat()
	require.NoError(t, err)
	content := make([]byte, info.Size())
	_, err = f.ReadAt(content, 0)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	content[100] ^= 0x40
	f, err = fs.Create(path, "unspecified")
	require.NoError(t, err)
	_, err = f.Write(content)
	require.NoError(t, err)
	require.NoError(t, f.Sync())
	require.NoError(t, f.Close())
}

func TestConfigNeedsFatal(t *testing.T) {
	cfg := config(engine.NewMem(), false)
	cfg.Fatal = nil
	_, err := engine.Open(cfg)
	require.ErrorContains(t, err, "Fatal")
}
