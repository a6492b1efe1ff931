package mvcc_test

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/sysmon"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// BenchmarkMemTables overwrites 10,000 keys repeatedly. For each memtable size it measures the CPU time, and
// the bytes that flushes and LSM compactions write.
func BenchmarkMemTables(b *testing.B) {
	const (
		keys      = 10_000
		batchPuts = 32
	)
	for _, size := range []int{256, 1 << 10, 16 << 10} {
		for _, mib := range []uint64{32, 8} {
			b.Run(fmt.Sprintf("size=%d/memtable=%dMiB", size, mib), func(b *testing.B) {
				db, err := engine.Open(engine.Config{
					Dir: b.TempDir(), CacheBytes: 256 << 20, MemTableBytes: mib << 20,
					Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
				})
				require.NoError(b, err)
				store, err := mvcc.Open(db, mvcc.CoreGroup)
				require.NoError(b, err)
				rng := rand.New(rand.NewPCG(1, 2))
				value := make([]byte, size)
				rev := int64(1)
				puts := 0
				began := sysmon.CPUTime()
				for b.Loop() {
					batch := store.NewBatch()
					for range batchPuts {
						for i := 0; i < size; i += 8 {
							binary.LittleEndian.PutUint64(value[i:], rng.Uint64())
						}
						key := fmt.Appendf(nil, "/registry/pods/namespace/pod-%d", rng.IntN(keys))
						_, _, err := store.Head(key) // as evaluation does
						require.NoError(b, err)
						rev++
						e := mvcc.NewEffects(nil)
						e.Revision(rev)
						e.Put(0, key, mvcc.Head{Create: 1, Version: rev}, 0, value)
						require.NoError(b, batch.Add(uint64(rev), 1, e.Bytes()))
					}
					_, err := batch.Commit()
					require.NoError(b, err)
					puts += batchPuts
				}
				require.NoError(b, db.Flush())
				used := sysmon.CPUTime() - began
				m := db.Metrics()
				t := m.Total()
				b.ReportMetric(float64(used.Nanoseconds())/1000/float64(puts), "cpu-µs/put")
				// In Pebble, BlobBytesCompacted also counts the values that are written to blob files during a flush.
				b.ReportMetric(float64(t.TableBytesFlushed+t.TableBytesCompacted+t.BlobBytesCompacted)/float64(puts), "written-B/put")
				b.ReportMetric(0, "ns/op")
				require.NoError(b, db.Close())
			})
		}
	}
}
