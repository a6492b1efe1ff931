package mvcc_test

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/sysmon"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// BenchmarkScrub measures a scrub after 10,000 keys have changed four times each, on average.
func BenchmarkScrub(b *testing.B) {
	const (
		keys    = 10_000
		changes = 40_000
	)
	for _, size := range []int{200, 1 << 10} {
		b.Run(fmt.Sprintf("size=%d", size), func(b *testing.B) {
			db, err := engine.Open(engine.Config{
				Dir: b.TempDir(), CacheBytes: 64 << 20, MemTableBytes: 32 << 20,
				Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
			})
			require.NoError(b, err)
			store, err := mvcc.Open(db, mvcc.CoreGroup)
			require.NoError(b, err)
			rng := rand.New(rand.NewPCG(1, 2))
			rev := int64(1)
			index := uint64(0)
			value := make([]byte, size)
			used := time.Duration(0)
			apply := func(e *mvcc.Effects, batch *mvcc.Batch) {
				index++
				require.NoError(b, batch.Add(index, 1, e.Bytes()))
			}
			for b.Loop() {
				for range changes / 100 {
					batch := store.NewBatch()
					for range 100 {
						rev++
						for i := 0; i+8 <= size; i += 8 {
							binary.LittleEndian.PutUint64(value[i:], rng.Uint64())
						}
						e := mvcc.NewEffects(nil)
						e.Revision(rev)
						key := rng.IntN(keys)
						e.Put(0, fmt.Appendf(nil, "/registry/pods/namespace-%d/pod-%d", key%50, key), mvcc.Head{Create: rev, Version: 1}, 0, value)
						apply(e, batch)
					}
					_, err := batch.Commit()
					require.NoError(b, err)
				}
				batch := store.NewBatch()
				e := mvcc.NewEffects(nil)
				e.Compact(rev)
				apply(e, batch)
				_, err := batch.Commit()
				require.NoError(b, err)
				began := sysmon.CPUTime()
				require.NoError(b, store.Scrub(1000, func() bool { return true }))
				used += sysmon.CPUTime() - began
			}
			b.ReportMetric(float64(used.Nanoseconds())/1000/float64(b.N)/changes, "cpu-µs/version")
			b.ReportMetric(0, "ns/op")
			require.NoError(b, db.Close())
		})
	}
}
