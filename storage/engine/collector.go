package engine

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
)

// Collector converts Pebble's Metrics to Prometheus metrics, for any number of databases.
type Collector struct {
	all []metricDef
	// levels holds the metrics that exist per LSM level.
	levels []levelMetricDef
}

type metricDef struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*Metrics, *Stalls) float64
}

type levelMetricDef struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*Metrics, int) float64
}

// NewCollector returns a Collector.
func NewCollector() *Collector {
	c := &Collector{}
	const (
		gauge   = prometheus.GaugeValue
		counter = prometheus.CounterValue
	)
	add := func(kind prometheus.ValueType, name, help string, value func(*Metrics, *Stalls) float64) {
		desc := prometheus.NewDesc(prometheus.BuildFQName("pebbledash", "engine", name), help, []string{"database"}, nil)
		c.all = append(c.all, metricDef{desc, kind, value})
	}
	addLevel := func(kind prometheus.ValueType, name, help string, value func(*Metrics, int) float64) {
		desc := prometheus.NewDesc(prometheus.BuildFQName("pebbledash", "engine", name), help, []string{"database", "level"}, nil)
		c.levels = append(c.levels, levelMetricDef{desc, kind, value})
	}
	add(gauge, "disk_usage_bytes", "Size of the database on disk.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.DiskSpaceUsage()) })
	add(gauge, "garbage_bytes", "Bytes of obsolete table files that are not deleted yet, for example because open "+
		"iterators still use them. Included in disk_usage_bytes.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.Table.ObsoleteSize + m.Table.ZombieSize) })
	add(gauge, "memtable_bytes", "Bytes of memtables.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.MemTable.Size) })
	add(gauge, "memtables", "Number of memtables. Writes stall if there are too many.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.MemTable.Count) })
	add(gauge, "read_amplification", "Number of sorted runs that a read may have to search.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.ReadAmp()) })
	add(gauge, "open_table_iterators", "Open iterators over tables.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.TableIters) })
	add(gauge, "blob_bytes", "Size of the blob files, which store values separately from their keys.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.BlobFiles.LiveSize) })
	add(counter, "flushes_total", "Flushes of memtables.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.Flush.Count) })
	add(counter, "flushed_bytes_total", "Bytes that flushes have written.",
		func(m *Metrics, _ *Stalls) float64 {
			return float64(m.Levels[0].TableBytesFlushed + m.Levels[0].BlobBytesFlushed)
		})
	add(counter, "ingested_bytes_total", "Bytes of tables that were ingested.",
		func(m *Metrics, _ *Stalls) float64 {
			t := m.Total()
			return float64(t.TableBytesIngested)
		})
	add(counter, "compactions_total", "LSM compactions.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.Compact.Count) })
	add(counter, "compacted_bytes_total", "Bytes that LSM compactions have written.",
		func(m *Metrics, _ *Stalls) float64 {
			t := m.Total()
			// Pebble includes the flushed blob bytes in BlobBytesCompacted, so subtract them.
			return float64(t.TableBytesCompacted + t.BlobBytesCompacted - t.BlobBytesFlushed)
		})
	add(counter, "compaction_seconds_total", "Time that LSM compactions took.",
		func(m *Metrics, _ *Stalls) float64 { return m.Compact.Duration.Seconds() })
	add(counter, "failed_compactions_total", "LSM compactions that have failed.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.Compact.FailedCount) })
	add(gauge, "compactions", "LSM compactions that are under way.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.Compact.NumInProgress) })
	add(gauge, "compaction_debt_bytes", "Estimated bytes that LSM compactions still have to process.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.Compact.EstimatedDebt) })
	add(gauge, "block_cache_bytes", "Bytes in the block cache.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.BlockCache.Size) })
	add(counter, "block_cache_hits_total", "Blocks that were found in the block cache.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.BlockCache.Hits) })
	add(counter, "block_cache_misses_total", "Blocks that had to be read from disk.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.BlockCache.Misses) })
	add(gauge, "wal_bytes", "Bytes of the write-ahead log's files.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.WAL.PhysicalSize) })
	add(counter, "wal_written_bytes_total", "Bytes that were written to the write-ahead log.",
		func(m *Metrics, _ *Stalls) float64 { return float64(m.WAL.BytesWritten) })
	add(counter, "write_stalls_total", "Number of times that the database stalled writes.",
		func(_ *Metrics, s *Stalls) float64 { return float64(s.count.Load()) })
	add(counter, "write_stall_seconds_total", "Total time for which the database stalled writes.",
		func(_ *Metrics, s *Stalls) float64 { return s.total().Seconds() })
	add(counter, "slow_disk_operations_total", "Operations on files that took unusually long.",
		func(_ *Metrics, s *Stalls) float64 { return float64(s.slow.Load()) })

	addLevel(gauge, "level_tables", "Number of tables in an LSM level.",
		func(m *Metrics, i int) float64 { return float64(m.Levels[i].TablesCount) })
	addLevel(gauge, "level_bytes", "Size of the tables in an LSM level.",
		func(m *Metrics, i int) float64 { return float64(m.Levels[i].TablesSize) })
	addLevel(gauge, "level_sublevels", "Number of sorted runs in an LSM level. Only level 0 can have more than one.",
		func(m *Metrics, i int) float64 { return float64(m.Levels[i].Sublevels) })
	return c
}

// Describe sends the descriptors, as a prometheus.Collector does.
func (c *Collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range c.all {
		ch <- d.desc
	}
	for _, d := range c.levels {
		ch <- d.desc
	}
}

// Collect sends the metrics of one database.
func (c *Collector) Collect(ch chan<- prometheus.Metric, database string, m *Metrics, s *Stalls) {
	for _, d := range c.all {
		ch <- prometheus.MustNewConstMetric(d.desc, d.kind, d.value(m, s), database) //nolint:promlinter // It cannot parse this; cmd/pebbledash/e2e/metrics lints the served metrics.
	}
	for i := range m.Levels {
		for _, d := range c.levels {
			ch <- prometheus.MustNewConstMetric(d.desc, d.kind, d.value(m, i), database, strconv.Itoa(i)) //nolint:promlinter // It cannot parse this; cmd/pebbledash/e2e/metrics lints the served metrics.
		}
	}
}
