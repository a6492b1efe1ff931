package mvcc_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// BenchmarkApply applies puts of 256 B to random keys, one entry per batch. The cpu-ns metric covers only the applying
// thread, so it excludes flushes and LSM compactions.
func BenchmarkApply(b *testing.B) {
	for _, keys := range []int{10_000, 100_000, 1_000_000} {
		for _, puts := range []int{1, 16, 64, 512} {
			b.Run(fmt.Sprintf("keys=%d/puts=%d", keys, puts), func(b *testing.B) { benchmarkApply(b, keys, puts) })
		}
	}
}

func benchmarkApply(b *testing.B, keys, puts int) {
	b.Helper()
	db, err := engine.Open(engine.Config{
		Dir: "state", FS: engine.NewMem(), CacheBytes: 8 << 20, MemTableBytes: 32 << 20,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	require.NoError(b, err)
	defer func() { require.NoError(b, db.Close()) }()
	store, err := mvcc.Open(db, mvcc.CoreGroup)
	require.NoError(b, err)
	rng := rand.New(rand.NewPCG(1, 0))
	value := make([]byte, 256)
	for i := range value {
		value[i] = byte(rng.Uint32())
	}
	index := uint64(0)
	rev := int64(mvcc.FirstRevision)
	var key []byte
	apply := func(n int) {
		e := mvcc.NewEffects(make([]byte, 0, n*320))
		for range n {
			rev++
			key = fmt.Appendf(key[:0], "/registry/configmaps/put256/%08d", rng.IntN(keys))
			e.Revision(rev)
			e.Put(0, key, mvcc.Head{Create: rev, Version: 1}, 0, value)
		}
		index++
		batch := store.NewBatch()
		require.NoError(b, batch.Add(index, 1, e.Bytes()))
		require.NoError(b, batch.SetClosed(rev))
		_, err := batch.Commit()
		require.NoError(b, err)
	}
	for range 50_000 / 500 { // Fill the memtable to its average level.
		apply(500)
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	b.ReportAllocs()
	b.ResetTimer()
	before := threadTime(b)
	for n := b.N; n > 0; n -= puts {
		apply(min(n, puts))
	}
	b.ReportMetric(float64(threadTime(b)-before)/float64(b.N), "cpu-ns/op")
}

func threadTime(b *testing.B) int64 {
	b.Helper()
	var u unix.Rusage
	require.NoError(b, unix.Getrusage(unix.RUSAGE_THREAD, &u))
	return u.Utime.Nano() + u.Stime.Nano()
}
