package backupclient

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/storage/backup"
)

// These are values of the metric labels "task" and "kind". The label "kind" can also have the value backup.KindFull or
// backup.KindIncremental.
const (
	taskSegment   = "segment"
	taskBackup    = "backup"
	taskPrune     = "prune"
	taskRehearsal = "rehearsal"
	kindSegment   = "segment"
)

type metrics struct {
	revision               prometheus.Gauge
	gaps                   prometheus.Counter
	failures, count, bytes *prometheus.CounterVec
}

func newMetrics(f *Follower) *metrics {
	auto := promauto.With(f.cfg.Registerer)
	secondsSince := func(t *time.Time) func() float64 {
		return func() float64 {
			f.mu.Lock()
			defer f.mu.Unlock()
			return f.cfg.Clock.Since(*t).Seconds()
		}
	}
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_backup_lag_seconds", Help: "Time since the backup repository was last up to date with all acknowledged writes.",
	}, secondsSince(&f.coveredAt))
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_backup_last_backup_age_seconds", Help: "Age of the newest full or incremental backup.",
	}, secondsSince(&f.backedUpAt))
	auto.NewGauge(prometheus.GaugeOpts{
		Name: "pebbledash_backup_schedule_seconds", Help: "Value of --incremental-every.",
	}).Set(f.cfg.IncrementalEvery.Seconds())
	auto.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "pebbledash_backup_last_rehearsal_timestamp_seconds", Help: "Time of the last successful trial restore, or 0.",
	}, func() float64 { return float64(f.rehearsal().Last) })
	auto.NewGauge(prometheus.GaugeOpts{
		Name: "pebbledash_backup_rehearsal_schedule_seconds", Help: "Value of --rehearse-every.",
	}).Set(f.cfg.RehearseEvery.Seconds())
	m := &metrics{
		revision: auto.NewGauge(prometheus.GaugeOpts{Name: "pebbledash_backup_revision", Help: "Newest revision that can be restored."}),
		gaps: auto.NewCounter(prometheus.CounterOpts{
			Name: "pebbledash_backup_gaps_total", Help: "Number of gaps in the backed-up changes. A gap occurs when " +
				"changes are compacted before they are backed up, when the cluster is restored or replaced, or " +
				"when all backups of the current line are removed.",
		}),
		failures: auto.NewCounterVec(prometheus.CounterOpts{Name: "pebbledash_backup_failures_total", Help: "Failed " +
			"attempts to store changes, take a backup, prune the repository, or rehearse a restore, by task."}, []string{"task"}),
		count: auto.NewCounterVec(prometheus.CounterOpts{Name: "pebbledash_backup_added_total", Help: "Number of " +
			"backups and segments added to the repository. A segment holds changes made between backups."}, []string{"kind"}),
		bytes: auto.NewCounterVec(prometheus.CounterOpts{Name: "pebbledash_backup_added_bytes_total", Help: "Bytes " +
			"added to the repository by backups and by the changes stored between them (segments)."}, []string{"kind"}),
	}
	for _, task := range []string{taskSegment, taskBackup, taskPrune, taskRehearsal} {
		m.failures.WithLabelValues(task)
	}
	for _, kind := range []string{kindSegment, backup.KindFull, backup.KindIncremental} {
		m.count.WithLabelValues(kind)
		m.bytes.WithLabelValues(kind)
	}
	return m
}

func (m *metrics) recordAdded(kind string, bytes int64) {
	m.count.WithLabelValues(kind).Inc()
	m.bytes.WithLabelValues(kind).Add(float64(bytes))
}
