package member

import (
	"context"
	"errors"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/export"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// metrics holds the member's metrics. They have etcd's names where possible, so that etcd's alerts and dashboards work.
// Metrics of the raft log are summed over all groups. Metrics of leadership describe only core.
type metrics struct {
	fsync, commit                      prometheus.Histogram
	hash, hashRev                      prometheus.Histogram
	compaction, compactionPause        prometheus.Histogram
	promoteSuccesses                   prometheus.Counter
	promoteFailures                    *prometheus.CounterVec
	slowApplies                        atomic.Int64
	ranges, txns, inflightReads        atomic.Int64
	slowReadIndexes, failedReadIndexes atomic.Int64
	// pendingWrites and failedWrites count the writes that start on this member, including those that it forwards to
	// the sequencer.
	pendingWrites, failedWrites atomic.Int64
}

// diskBuckets returns etcd's buckets, from 1 to 8,192 milliseconds.
func diskBuckets() []float64 { return prometheus.ExponentialBuckets(0.001, 2, 14) }

// newMetrics creates the member's metrics and registers them with reg, which may be nil. Metrics that are plain atomic
// counters are registered later, by Member.register.
func newMetrics(reg prometheus.Registerer) *metrics {
	auto := promauto.With(reg)
	histogram := func(namespace, subsystem, name, help string, buckets []float64) prometheus.Histogram {
		return auto.NewHistogram(prometheus.HistogramOpts{
			Namespace: namespace, Subsystem: subsystem, Name: name, Help: help, Buckets: buckets,
		})
	}
	hashBuckets := prometheus.ExponentialBuckets(.01, 2, 15)
	return &metrics{
		fsync: histogram("etcd", "disk", "wal_fsync_duration_seconds",
			"The latency distributions of fsync called by WAL.", diskBuckets()),
		commit: histogram("etcd", "disk", "backend_commit_duration_seconds",
			"The latency distributions of commit called by backend.", diskBuckets()),
		hash: histogram("etcd", "mvcc", "hash_duration_seconds",
			"The latency distribution of storage hash operation.", hashBuckets),
		hashRev: histogram("etcd", "mvcc", "hash_rev_duration_seconds",
			"The latency distribution of storage hash by revision operation.", hashBuckets),
		compaction: histogram("etcd_debugging", "mvcc", "db_compaction_total_duration_milliseconds",
			"Bucketed histogram of db compaction total duration.", prometheus.ExponentialBuckets(100, 2, 14)),
		compactionPause: histogram("etcd_debugging", "mvcc", "db_compaction_pause_duration_milliseconds",
			"Bucketed histogram of db compaction pause duration.", prometheus.ExponentialBuckets(1, 2, 13)),
		promoteSuccesses: auto.NewCounter(prometheus.CounterOpts{ //nolint:promlinter // The name is etcd's.
			Namespace: "etcd", Subsystem: "server", Name: "learner_promote_successes",
			Help: "The total number of successful learner promotions while this member is leader.",
		}),
		promoteFailures: auto.NewCounterVec(prometheus.CounterOpts{ //nolint:promlinter // The names are etcd's.
			Namespace: "etcd", Subsystem: "server", Name: "learner_promote_failures",
			Help: "The total number of failed learner promotions (likely learner not ready) while this member is leader.",
		}, []string{"Reason"}),
	}
}

// slowApply is the default of etcd's --warning-apply-duration.
const slowApply = 100 * time.Millisecond

// Observe implements prometheus.Observer. It records how long a batch of log entries took to apply.
func (m *metrics) Observe(seconds float64) {
	m.commit.Observe(seconds)
	if seconds > slowApply.Seconds() {
		m.slowApplies.Add(1)
	}
}

// observePromotion records the outcome of an attempt to promote a learner. A failure is labelled with one of a fixed
// set of errors.
func (m *metrics) observePromotion(err error) {
	if err == nil {
		m.promoteSuccesses.Inc()
		return
	}
	for _, known := range []error{ErrLearnerNotReady, ErrMemberNotFound, ErrNotLearner, ErrNotEnoughStarted, ErrUnhealthy} {
		if errors.Is(err, known) {
			m.promoteFailures.WithLabelValues(known.Error()).Inc()
			return
		}
	}
	m.promoteFailures.WithLabelValues("other").Inc()
}

// observeReadIndex updates the failure counters after the ReadIndex step of a linearizable read. A read is not a failure
// if the client cancelled it or the client's deadline passed.
func (m *metrics) observeReadIndex(err error) {
	switch {
	case err == nil, errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
	case errors.Is(err, group.ErrTimeout):
		m.slowReadIndexes.Add(1)
	default:
		m.failedReadIndexes.Add(1)
	}
}

// endWrite updates the metrics when a write ends. As in etcd, a timeout counts as a failure, but an error such as
// "lease not found" does not.
func (m *metrics) endWrite(op evaluate.Op, res *evaluate.Result, err error) {
	m.pendingWrites.Add(-1)
	switch {
	case err == nil:
		m.countRequest(op, res)
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded),
		errors.Is(err, group.ErrTimeout), errors.Is(err, group.ErrLeaderChanged), errors.Is(err, group.ErrNoLeader):
		m.failedWrites.Add(1)
	}
}

// countRequest counts the ranges and transactions in a successful request.
func (m *metrics) countRequest(op evaluate.Op, res *evaluate.Result) {
	switch op := op.(type) {
	case *evaluate.Range:
		m.ranges.Add(1)
	case *evaluate.Txn:
		ranges, writes := countTxn(op, res)
		if ranges > 0 {
			m.ranges.Add(ranges)
		}
		// As in etcd, count a transaction only if it has more than one operation.
		if ranges+writes > 1 {
			m.txns.Add(1)
		}
	}
}

// countTxn counts the reads and writes that a transaction has run. Each comparison counts as a read.
func countTxn(t *evaluate.Txn, res *evaluate.Result) (ranges, writes int64) {
	ranges = int64(len(t.Compare))
	branch := t.Failure
	if res.Succeeded {
		branch = t.Success
	}
	for i, op := range branch {
		switch op := op.(type) {
		case *evaluate.Range:
			ranges++
		case *evaluate.Txn:
			if i < len(res.Responses) {
				r, w := countTxn(op, &res.Responses[i])
				ranges += r
				writes += w
			}
		default:
			writes++
		}
	}
	return ranges, writes
}

func (m *Member) register(reg prometheus.Registerer) {
	if reg == nil {
		return
	}
	m.recovery.Register(reg)
	m.fileCheck.Register(reg)
	reg.MustRegister(m.disks)
	auto := promauto.With(reg)
	gauge := func(namespace, subsystem, name, help string, value func() float64) {
		auto.NewGaugeFunc(prometheus.GaugeOpts{Namespace: namespace, Subsystem: subsystem, Name: name, Help: help}, value)
	}
	counter := func(namespace, subsystem, name, help string, value func() int64) {
		auto.NewCounterFunc(prometheus.CounterOpts{Namespace: namespace, Subsystem: subsystem, Name: name, Help: help},
			func() float64 { return float64(value()) })
	}
	is := func(name, label, value, help string) {
		auto.NewGauge(prometheus.GaugeOpts{
			Namespace: "etcd", Subsystem: "server", Name: name, Help: help, ConstLabels: prometheus.Labels{label: value},
		}).Set(1)
	}
	is("id", "server_id", FormatID(m.env.ID.MemberID), "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.")
	is("go_version", "server_go_version", runtime.Version(),
		"Which Go version server is running with. 1 for 'server_go_version' label with current version.")

	gauge("pebbledash", "member", "backups", "Backups of this member that are in progress.",
		func() float64 { return float64(m.backups.Count()) })
	gauge("pebbledash", "member", "backups_limit", "Maximum number of concurrent backups of this member.", func() float64 { return export.MaxCheckpoints })
	gauge("pebbledash", "member", "missing_tombstones",
		"Deleted keys whose tombstones have yet to be written in the background.",
		m.replicas.Sum(func(r *replica.Replica) int64 { return r.Store.MissingTombstones() }))
	gauge("pebbledash", "member", "log_write_running_seconds", "Time spent so far on the current raft log write, or 0 "+
		"if no write is in progress.",
		func() float64 { return m.logs.Writer().CurrentWriteDuration().Seconds() })
	gauge("pebbledash", "member", "voters", "Members of the cluster that are not learners.",
		func() float64 { return float64(len(m.replicas.Core.Replicas().Voters)) })
	gauge("etcd", "server", "has_leader", "Whether or not a leader exists. 1 is existence, 0 is not.",
		func() float64 { return oneIf(m.Leader() != 0) })
	gauge("etcd", "server", "is_leader", "Whether or not this member is a leader. 1 if is, 0 otherwise.",
		func() float64 { return oneIf(m.Leader() == m.env.ID.MemberID) })
	gauge("etcd", "server", "is_learner", "Whether or not this member is a learner. 1 if is, 0 otherwise.",
		func() float64 { return oneIf(m.IsLearner()) })
	counter("etcd", "server", "leader_changes_seen_total", "The number of leader changes seen.",
		func() int64 { return m.replicas.Core.LeaderChanges() })
	gauge("etcd", "server", "proposals_committed_total", "The total number of consensus proposals committed.",
		m.replicas.Sum(func(r *replica.Replica) int64 { return int64(r.Status().Commit) }))
	gauge("etcd", "server", "proposals_applied_total", "The total number of consensus proposals applied.",
		m.replicas.Sum(func(r *replica.Replica) int64 { return int64(r.AppliedIndex()) }))
	gauge("etcd", "server", "proposals_pending", "The current number of pending proposals to commit.",
		func() float64 { return float64(m.metrics.pendingWrites.Load()) })
	counter("etcd", "server", "proposals_failed_total", "The total number of failed proposals seen.", m.metrics.failedWrites.Load)
	gauge("etcd", "server", "snapshot_apply_in_progress_total", "1 if the server is applying the incoming snapshot. 0 if none.",
		func() float64 {
			return min(1, m.replicas.Sum(func(r *replica.Replica) int64 { return r.Restoring() })())
		})
	counter("etcd", "server", "slow_apply_total",
		"The total number of slow apply requests (likely overloaded from slow disk).", m.metrics.slowApplies.Load)
	counter("etcd", "server", "slow_read_indexes_total",
		"The total number of pending read indexes not in sync with leader's or timed out read index requests.", m.metrics.slowReadIndexes.Load)
	counter("etcd", "server", "read_indexes_failed_total",
		"The total number of failed read indexes seen.", m.metrics.failedReadIndexes.Load)

	stat := func(value func(mvcc.Stats) int64) func() int64 {
		return func() int64 {
			return int64(m.replicas.Sum(func(r *replica.Replica) int64 { return value(r.Store.Stats()) })())
		}
	}
	counter("etcd", "mvcc", "range_total", "Total number of ranges seen by this member.", m.metrics.ranges.Load)
	counter("etcd", "mvcc", "txn_total", "Total number of txns seen by this member.", m.metrics.txns.Load)
	counter("etcd", "mvcc", "put_total", "Total number of puts seen by this member.",
		stat(func(t mvcc.Stats) int64 { return t.Puts }))
	counter("etcd", "mvcc", "delete_total", "Total number of deletes seen by this member.",
		stat(func(t mvcc.Stats) int64 { return t.Deletes }))
	gauge("etcd", "mvcc", "db_open_read_transactions", "The number of currently open read transactions",
		func() float64 { return float64(m.metrics.inflightReads.Load()) })
	gauge("etcd_debugging", "mvcc", "total_put_size_in_bytes", "The total size of put kv pairs seen by this member.",
		m.replicas.Sum(func(r *replica.Replica) int64 { return r.Store.Stats().PutBytes }))
	gauge("etcd_debugging", "mvcc", "current_revision", "The current revision of store.",
		func() float64 { return float64(m.replicas.Line.Current()) })
	gauge("etcd_debugging", "mvcc", "compact_revision", "The revision of the last compaction in store.",
		func() float64 { return float64(m.Compacted()) })
	counter("etcd_debugging", "mvcc", "db_compaction_keys_total", "Total number of db keys compacted.",
		stat(func(t mvcc.Stats) int64 { return t.Scrubbed }))
	gauge("etcd_debugging", "mvcc", "db_compaction_last", "The unix time of the last db compaction. Resets to 0 on start.",
		func() float64 { return float64(m.scrubber.LastTime()) })

	names := make([]string, len(m.replicas.All))
	groups := make([]*group.Group, len(m.replicas.All))
	for i, r := range m.replicas.All {
		names[i] = r.Name
		groups[i] = r.Group
	}
	m.replicas.Line.Register(reg)
	m.seq.Local().Register(reg)
	reg.MustRegister(group.NewCollector(names, groups), newDBCollector(m))
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
