package engine_test

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/engine"
)

// TestMetrics sends two write stalls and a slow disk event to the listener, and checks the resulting metrics.
func TestMetrics(t *testing.T) {
	var stalls engine.Stalls
	c := clock.NewManual(time.Unix(1, 0))
	cfg := config(engine.NewMem(), false)
	cfg.Stalls = &stalls
	cfg.Clock = c
	db, err := engine.Open(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	listener := engine.ListenerOf(cfg)
	listener.WriteStallBegin(engine.WriteStallBeginInfo{Reason: "memtable count limit reached"})
	c.Advance(1500 * time.Millisecond)
	listener.WriteStallEnd()
	listener.WriteStallEnd() // Pebble may report the end of a stall twice.
	listener.WriteStallBegin(engine.WriteStallBeginInfo{Reason: "this stall does not end"})
	c.Advance(time.Second)
	listener.DiskSlow(engine.DiskSlowInfo{})

	reg := prometheus.NewRegistry()
	reg.MustRegister(collector{engine.NewCollector(), db, &stalls})
	problems, err := testutil.GatherAndLint(reg)
	require.NoError(t, err)
	require.Empty(t, problems)
	families, err := reg.Gather()
	require.NoError(t, err)
	tenths := map[string]int64{}
	for _, f := range families {
		require.Equal(t, "database", f.GetMetric()[0].GetLabel()[0].GetName())
		require.Equal(t, "state", f.GetMetric()[0].GetLabel()[0].GetValue())
		for _, m := range f.GetMetric() {
			tenths[f.GetName()] += int64(10 * (m.GetGauge().GetValue() + m.GetCounter().GetValue()))
		}
	}
	require.EqualValues(t, 20, tenths["pebbledash_engine_write_stalls_total"])
	require.EqualValues(t, 25, tenths["pebbledash_engine_write_stall_seconds_total"])
	require.EqualValues(t, 10, tenths["pebbledash_engine_slow_disk_operations_total"])
	require.Positive(t, tenths["pebbledash_engine_memtable_bytes"])
	require.Zero(t, tenths["pebbledash_engine_flushes_total"])
}

// TestFlushIsNoCompaction: flushed bytes are not also counted as compacted, or as logged.
func TestFlushIsNoCompaction(t *testing.T) {
	db := open(t, engine.NewMem(), false)
	value := make([]byte, 100<<10)
	_, _ = rand.Read(value)
	require.NoError(t, db.Set(engine.AppendVersion([]byte("k"), 1, 0), value, engine.NoSync))
	require.NoError(t, db.Flush())

	reg := prometheus.NewPedanticRegistry()
	reg.MustRegister(collector{engine.NewCollector(), db, &engine.Stalls{}})
	families, err := reg.Gather()
	require.NoError(t, err)
	written := map[string]float64{}
	for _, f := range families {
		written[f.GetName()] = f.GetMetric()[0].GetCounter().GetValue()
	}
	require.Greater(t, written["pebbledash_engine_flushed_bytes_total"], float64(len(value)))
	require.Zero(t, written["pebbledash_engine_compacted_bytes_total"])
	require.Zero(t, written["pebbledash_engine_wal_written_bytes_total"])
}

// collector is a prometheus.Collector for one database.
type collector struct {
	*engine.Collector
	db     *engine.DB
	stalls *engine.Stalls
}

func (c collector) Collect(ch chan<- prometheus.Metric) {
	c.Collector.Collect(ch, "state", c.db.Metrics(), c.stalls)
}

// A purge decides by this size whether the disk has room for it.
func TestDiskUsageAfterRestart(t *testing.T) {
	const size = 1 << 20
	fs := engine.NewMem()
	key := engine.AppendVersion([]byte("k"), 1, 0)
	value := make([]byte, size)
	_, _ = rand.Read(value)
	db, err := engine.Open(config(fs, false))
	require.NoError(t, err)
	require.NoError(t, db.Set(key, value, engine.NoSync))
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())

	db = open(t, fs, false)
	require.EqualValues(t, 1, db.Metrics().BlobFiles.LiveCount)
	assert.InDelta(t, size, db.Metrics().DiskSpaceUsage(), size/8)

	require.NoError(t, db.Set(key, nil, engine.NoSync))
	require.NoError(t, db.Rewrite(t.Context()))
	require.Zero(t, db.Metrics().BlobFiles.LiveCount)
	assert.Less(t, db.Metrics().DiskSpaceUsage(), uint64(2*size), "the old file may still await its deletion")
}
