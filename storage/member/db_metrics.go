package member

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/singleflight"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/retention"
)

// sampleWait is how long a scrape waits for database statistics. Prometheus gives up after 10 seconds.
const sampleWait = 3 * time.Second

// dbCollector collects the metrics of the databases. It queries each database once per scrape.
type dbCollector struct {
	m                     *Member
	engine                *engine.Collector
	size, inUse, walBytes *prometheus.Desc
	knownPeers            *prometheus.Desc
	groupBytes, versions  *prometheus.Desc
	heldLog               *prometheus.Desc
	held, unheld          *prometheus.Desc
	debt, maxDebt         *prometheus.Desc
	history               retention.Metrics

	sampling singleflight.Group
	last     atomic.Pointer[dbSample]
}

func newDBCollector(m *Member) *dbCollector {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc(name, help, labels, nil)
	}
	d := &dbCollector{
		m: m, engine: engine.NewCollector(), history: retention.NewMetrics(),
		size: desc("etcd_mvcc_db_total_size_in_bytes",
			"Total size of the underlying database physically allocated in bytes."),
		inUse: desc("etcd_mvcc_db_total_size_in_use_in_bytes",
			"Total size of the underlying database logically in use in bytes."),
		walBytes:   desc("etcd_disk_wal_write_bytes_total", "Total number of bytes written in WAL."),
		knownPeers: desc("etcd_network_known_peers", "The current number of known peers.", "Local", "Remote"),
		groupBytes: desc("pebbledash_member_group_disk_bytes",
			"Approximate size of a group's keys and their history on disk, excluding unflushed data.", "group"),
		versions: desc("pebbledash_member_group_versions_bytes",
			"Uncompressed size of a group's keys and their history. Quotas apply to this size.", "group"),
		heldLog: desc("pebbledash_member_held_log_bytes",
			"Bytes of raft log kept so that members can catch up after receiving a snapshot of this group. Includes "+
				"other groups' entries in the same files.", "group"),
		debt:    desc("pebbledash_member_debt_bytes", "Bytes that flushes and LSM compactions of the state must still write for the applied writes."),
		maxDebt: desc("pebbledash_member_debt_limit_bytes", "Limit of debt_bytes. Above it, the resource that writes most is held back."),
		held:    desc("pebbledash_member_held_files", "Files of the state that are held open, and so stay readable if they are deleted."),
		unheld: desc("pebbledash_member_unheld_files",
			"Files of the state that are not held open. Unless this is 0, a snapshot can fail once the data directory is deleted."),
	}
	d.last.Store(&dbSample{state: new(engine.Metrics), logs: new(engine.Metrics)})
	return d
}

// Describe implements prometheus.Collector.
func (d *dbCollector) Describe(ch chan<- *prometheus.Desc) {
	d.engine.Describe(ch)
	d.history.Describe(ch)
	for _, desc := range []*prometheus.Desc{d.size, d.inUse, d.walBytes, d.knownPeers, d.groupBytes, d.versions, d.heldLog, d.held, d.unheld, d.debt, d.maxDebt} {
		ch <- desc
	}
}

// Collect implements prometheus.Collector.
func (d *dbCollector) Collect(ch chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, v float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, v, labels...) //nolint:promlinter // The linter cannot analyze this; cmd/pebbledash/e2e/metrics lints the served metrics.
	}
	m := d.m
	if !m.env.Hold() {
		return // The databases are closed.
	}
	defer m.env.Release()
	s := d.sample()
	d.engine.Collect(ch, "state", s.state, m.state.Stalls())
	d.engine.Collect(ch, "log", s.logs, m.logs.Stalls())
	d.history.Collect(ch, m.history, s.historyBytes)
	size := float64(m.Status().DBSize)
	gauge(d.size, size)
	gauge(d.inUse, size)
	gauge(d.walBytes, float64(s.logs.WAL.BytesWritten))
	debt := m.state.DB().Debt(m.cfg.Clock.Now())
	gauge(d.debt, float64(debt.Bytes))
	gauge(d.maxDebt, float64(debt.MaxBytes))
	held, unheld := m.state.DB().HeldFiles()
	gauge(d.held, float64(held))
	gauge(d.unheld, float64(unheld))
	for _, r := range m.replicas.All {
		if n, ok := s.groupBytes[r.Name]; ok {
			gauge(d.groupBytes, float64(n), r.Name)
		}
		gauge(d.versions, float64(r.Store.Bytes()), r.Name)
		gauge(d.heldLog, float64(r.HeldBytes()), r.Name)
	}
	local := FormatID(m.env.ID.MemberID)
	for _, info := range m.Members() {
		gauge(d.knownPeers, 1, local, FormatID(info.ID))
	}
}

// dbSample holds the statistics that are read from Pebble. Reading them can block if the disk hangs.
type dbSample struct {
	state, logs *engine.Metrics
	// groupBytes maps the name of a group to its size on disk.
	groupBytes   map[string]uint64
	historyBytes uint64
}

// sample returns the databases' statistics. If collecting them takes longer than sampleWait, it returns the previous
// statistics. This keeps /metrics working while the disk hangs.
func (d *dbCollector) sample() *dbSample {
	timer := d.m.cfg.Clock.NewTimer(sampleWait)
	defer timer.Stop()
	select {
	case <-d.sampling.DoChan("", d.refresh):
	case <-timer.C():
	}
	return d.last.Load()
}

func (d *dbCollector) refresh() (any, error) {
	m := d.m
	if !m.env.Hold() {
		return nil, group.ErrStopped
	}
	defer m.env.Release()
	s := &dbSample{state: m.state.DB().Metrics(), logs: m.logs.Metrics(), groupBytes: map[string]uint64{}}
	for _, r := range m.replicas.All {
		if n, err := r.Store.DiskUsage(); err == nil {
			s.groupBytes[r.Name] = n
		}
	}
	s.historyBytes = m.history.DiskBytes()
	d.last.Store(s)
	return s, nil
}
