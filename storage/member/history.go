package member

import (
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pebbledash/pebbledash/storage/history"
	"github.com/pebbledash/pebbledash/storage/route"
)

// HistoryConfig says which versions are kept when a compaction frees them.
type HistoryConfig struct {
	// Limits are for all resources, Resources for those that have others, by their paths
	// below Prefix (route.PathOf).
	history.Limits
	Resources map[string]history.Limits
	// Prefix is kube-apiserver's --etcd-prefix.
	Prefix route.Prefix
}

// openHistory opens the archive of versions, or removes it if there is to be none. That it
// can't be opened keeps nobody from starting.
func (m *Member) openHistory() error {
	dir := m.dir.HistoryDir()
	if m.cfg.History == nil {
		if err := m.dir.removed(historyName, m.cfg.FS.RemoveAll(dir)); err != nil {
			return fmt.Errorf("member: remove the history: %w", err)
		}
		return nil
	}
	c := m.cfg.History
	a, err := history.Open(history.Config{
		Dir: dir, FS: m.cfg.FS, Prefix: c.Prefix, Limits: c.Limits, Resources: c.Resources,
		Clock: m.cfg.Clock, Logger: m.cfg.Logger, Closed: func() int64 { return m.line.Closed() },
	})
	if err != nil {
		m.cfg.Logger.Error("the history can't be opened: what compactions free is not kept; everything else goes on", "dir", dir, "error", err)
		return nil
	}
	m.archive = a
	for _, r := range m.replicas {
		a.Keep(r.id, r.store)
	}
	return nil
}

// longestHistory is for how long times of revisions are of use.
func (m *Member) longestHistory() time.Duration {
	longest := 24 * time.Hour
	if c := m.cfg.History; c != nil {
		longest = max(longest, c.Retention)
		for _, l := range c.Resources {
			longest = max(longest, l.Retention)
		}
	}
	return longest
}

// forgetTimes deletes when revisions were made that nobody can ask about any more.
func (s *scrubber) forgetTimes() error {
	for _, r := range s.replicas {
		if err := r.store.ForgetTimes(s.clock.Now().Add(-s.times)); err != nil {
			return fmt.Errorf("member: group %s: %w", r.name, err)
		}
	}
	return nil
}

// archived collects what is said of the archive.
type archived struct {
	versions, bytes, lost, slots, disk, limit *prometheus.Desc
}

func newArchived() archived {
	desc := func(name, help string) *prometheus.Desc {
		return prometheus.NewDesc(prometheus.BuildFQName("pebbledash", "archive", name), help, nil, nil)
	}
	return archived{
		versions: desc("versions_total", "Versions that were added to the history."),
		bytes:    desc("bytes_total", "Bytes of the keys and values of these versions, before they are packed."),
		lost:     desc("failures_total", "How often versions that a compaction has freed could not be kept."),
		slots:    desc("forgotten_slots_total", "Times of ten minutes of which the history was forgotten, for good or for one resource."),
		disk:     desc("disk_bytes", "What the history takes on the disk."),
		limit:    desc("disk_limit_bytes", "Limit of disk_bytes."),
	}
}

func (d archived) describe(ch chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{d.versions, d.bytes, d.lost, d.slots, d.disk, d.limit} {
		ch <- desc
	}
}

func (d archived) collect(ch chan<- prometheus.Metric, m *Member) {
	a := m.archive
	if a == nil {
		return
	}
	send := func(desc *prometheus.Desc, kind prometheus.ValueType, v int64) {
		ch <- prometheus.MustNewConstMetric(desc, kind, float64(v)) //nolint:promlinter // It can not read this; what is served is linted (gateway/conformance/metrics).
	}
	send(d.versions, prometheus.CounterValue, a.Versions.Load())
	send(d.bytes, prometheus.CounterValue, a.Bytes.Load())
	send(d.lost, prometheus.CounterValue, a.Lost.Load())
	send(d.slots, prometheus.CounterValue, a.Slots.Load())
	if n, err := a.DiskUsage(); err == nil {
		send(d.disk, prometheus.GaugeValue, int64(n))
	}
	send(d.limit, prometheus.GaugeValue, a.MaxBytes())
}
