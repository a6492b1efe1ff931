package history_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/sysmon"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// BenchmarkVersions measures the history's cost per version. It overwrites and scrubs many keys, with and without a
// history.
func BenchmarkVersions(b *testing.B) {
	const keys = 20_000
	for _, size := range []int{256, 1 << 10, 4 << 10} {
		for _, random := range []bool{true, false} {
			for _, with := range []string{"none", "history", "full"} {
				b.Run(fmt.Sprintf("size=%d/random=%t/%s", size, random, with), func(b *testing.B) {
					dir := b.TempDir()
					state, err := engine.Open(engine.Config{
						Dir: dir + "/state", CacheBytes: 16 << 20, MemTableBytes: 32 << 20,
						Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
					})
					require.NoError(b, err)
					store, err := mvcc.Open(state, mvcc.CoreGroup)
					require.NoError(b, err)
					var a *history.Store
					if with != "none" {
						limits := history.Limits{Retention: day, MaxBytes: 1 << 40}
						if with == "full" {
							// The limit is low, so that the history must delete versions during the benchmark.
							limits.MaxBytes = 64 << 20
						}
						a, err = history.Open(history.Config{Dir: dir + "/history", Prefix: "/registry", Limits: limits})
						require.NoError(b, err)
						a.Keep(mvcc.CoreGroup, store)
					}
					rng := rand.New(rand.NewPCG(1, 2))
					same := make([]byte, size)
					for i := range same {
						same[i] = byte('a' + rng.IntN(20))
					}
					rev := int64(1)
					index := uint64(0)
					told := time.Time{}
					versions := map[int]int64{}
					write := func(n int) {
						batch := store.NewBatch()
						for range n {
							rev++
							key := rng.IntN(keys)
							value := bytes.Clone(same)
							if random {
								for i := 0; i < size; i += 8 {
									binary.LittleEndian.PutUint64(value[i:], rng.Uint64())
								}
							} else {
								for range 8 { // A version differs slightly from the previous one.
									copy(value[rng.IntN(size-16):], fmt.Sprintf("%016x", rng.Uint64()))
								}
							}
							e := mvcc.NewEffects(nil)
							if now := (clock.Real{}).Now(); now.Sub(told) >= time.Second { // Record the time once a second, as the sequencer does.
								e.Time(now.UnixMilli())
								told = now
							}
							e.Revision(rev)
							versions[key]++
							e.Put(0, fmt.Appendf(nil, "/registry/pods/namespace-%d/pod-%d", key%50, key), mvcc.Head{Create: rev, Version: versions[key]}, 0, value)
							index++
							require.NoError(b, batch.Add(index, 1, e.Bytes()))
						}
						_, err := batch.Commit()
						require.NoError(b, err)
					}
					for range keys / 100 {
						write(100)
					}
					freed := 0
					began := sysmon.CPUTime()
					for b.Loop() {
						for range keys / 100 {
							write(100)
						}
						freed += keys
						batch := store.NewBatch()
						e := mvcc.NewEffects(nil)
						e.Compact(rev)
						index++
						require.NoError(b, batch.Add(index, 1, e.Bytes()))
						_, err := batch.Commit()
						require.NoError(b, err)
						require.NoError(b, store.Scrub(1000, func() bool {
							if a != nil {
								a.TrimIfOverLimit(b.Context())
							}
							return true
						}))
					}
					used := sysmon.CPUTime() - began
					b.ReportMetric(float64(used.Nanoseconds())/1000/float64(freed), "cpu-µs/version")
					b.ReportMetric(0, "ns/op")
					if a != nil {
						b.ReportMetric(float64(a.SlotTrims.Load()), "cuts")
						disk, err := a.DiskUsage()
						require.NoError(b, err)
						b.ReportMetric(100*float64(disk)/float64(freed*size), "%plain")
						require.NoError(b, a.Close())
					}
					require.NoError(b, state.Close())
				})
			}
		}
	}
}

// openLarge returns an empty on-disk store, its database, and a configuration for its history.
func openLarge(b *testing.B, now clock.Clock) (*engine.DB, *mvcc.Store, history.Config) {
	b.Helper()
	dir := b.TempDir()
	state, err := engine.Open(engine.Config{
		Dir: dir + "/state", CacheBytes: 16 << 20, MemTableBytes: 32 << 20,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	require.NoError(b, err)
	store, err := mvcc.Open(state, mvcc.CoreGroup)
	require.NoError(b, err)
	return state, store, history.Config{
		Dir: dir + "/history", Prefix: "/registry", Limits: history.Limits{Retention: 2 * day, MaxBytes: 1 << 40}, Clock: now,
	}
}

// BenchmarkReadKeyVersions reads one key's versions from a day of history, both for a busy key and for a key that
// changes hourly. It reports the first read separately.
func BenchmarkReadKeyVersions(b *testing.B) {
	const (
		slots    = 150
		tables   = 2
		perTable = 1200
	)
	now := clock.NewManual(time.Unix(1_800_000_000, 0))
	state, store, cfg := openLarge(b, now)
	defer func() { require.NoError(b, state.Close()) }()
	a, err := history.Open(cfg)
	require.NoError(b, err)
	a.Keep(mvcc.CoreGroup, store)
	rng := rand.New(rand.NewPCG(1, 2))
	value := make([]byte, 2000)
	for i := range value {
		value[i] = byte('a' + rng.IntN(20))
	}
	rev := int64(1)
	index := uint64(0)
	put := func(batch *mvcc.Batch, key string) {
		rev++
		index++
		copy(value[rng.IntN(1900):], fmt.Sprintf("%016x", rng.Uint64()))
		e := mvcc.NewEffects(nil)
		e.Time(now.Now().UnixMilli())
		e.Revision(rev)
		e.Put(0, []byte(key), mvcc.Head{Create: rev, Version: 1}, 0, value)
		require.NoError(b, batch.Add(index, 1, e.Bytes()))
	}
	for s := range slots {
		for range tables {
			batch := store.NewBatch()
			for range perTable {
				put(batch, fmt.Sprintf("/registry/pods/ns-%d/pod-%d", rng.IntN(50), rng.IntN(2000)))
			}
			put(batch, "/registry/pods/ns-7/often")
			if s%6 == 0 {
				put(batch, "/registry/pods/ns-7/hourly")
			}
			index++
			e := mvcc.NewEffects(nil)
			e.Compact(rev)
			require.NoError(b, batch.Add(index, 1, e.Bytes()))
			_, err := batch.Commit()
			require.NoError(b, err)
			require.NoError(b, store.Scrub(1000, func() bool { return true }))
			now.Advance(10 * time.Minute / tables)
		}
	}
	require.NoError(b, a.Close())
	a, err = history.OpenReadOnly(cfg)
	require.NoError(b, err)
	defer func() { require.NoError(b, a.Close()) }()
	for _, key := range []string{"hourly", "often", "never"} {
		b.Run(key, func(b *testing.B) {
			span := mvcc.SpanOf([]byte("/registry/pods/ns-7/"+key), nil)
			read := func() (n int) {
				require.NoError(b, a.Read(b.Context(), span, time.Time{}, history.MaxTime, func(*mvcc.Version) error { n++; return nil }))
				return n
			}
			began := sysmon.CPUTime()
			n := read()
			first := sysmon.CPUTime() - began
			began = sysmon.CPUTime()
			for b.Loop() {
				read()
			}
			b.ReportMetric(float64((sysmon.CPUTime()-began).Microseconds())/1000/float64(b.N), "cpu-ms/read")
			b.ReportMetric(float64(first.Microseconds())/1000, "cpu-ms/first")
			b.ReportMetric(float64(n), "versions")
		})
	}
}
