package group

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
)

// counts holds the counters behind a group's metrics.
type counts struct {
	// evaluated counts the requests evaluated here.
	evaluated atomic.Int64
	// committed is the number of requests that were evaluated here, and have been committed and applied.
	committed atomic.Int64
	// lost counts the requests that were in flight when this member's epoch as sequencer ended. Their outcome is
	// unknown.
	lost atomic.Int64
	// refused counts the proposals that raft rejected.
	refused atomic.Int64
	// abandoned counts the requests whose callers stopped waiting.
	abandoned             atomic.Int64
	leaderChanges, fences atomic.Int64
	// workDone is incremented regularly during a long evaluation, to show that the loop is not stuck.
	workDone                atomic.Int64
	snapshotsSent, restored atomic.Int64
	// restoring counts the snapshots that are being restored.
	restoring atomic.Int64
}

// WorkDone returns a counter that keeps increasing during a long evaluation. Its growth shows that the loop is
// not stuck.
func (g *Group) WorkDone() int64 { return g.counts.workDone.Load() }

// LeaderChanges returns the number of leader changes seen.
func (g *Group) LeaderChanges() int64 { return g.counts.leaderChanges.Load() }

// Restoring returns the number of snapshots that are being restored.
func (g *Group) Restoring() int64 { return g.counts.restoring.Load() }

// InFlight returns how many entries were proposed here and are not applied yet.
func (g *Group) InFlight() int64 {
	n, _ := g.applier.inflight.size()
	return int64(n)
}

// Collector collects the metrics of groups.
type Collector struct {
	names  []string
	groups []*Group
	descs  []metricDef
}

// metricDef is one metric and the function that computes it.
type metricDef struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(*sample) float64
}

// sample holds a group's statistics at the time of one scrape. The group's metrics are computed from it.
type sample struct {
	*Group
	status                         Status
	applied                        uint64
	first, entries                 uint64
	tailBytes                      int
	inflightEntries, inflightBytes int
}

// NewCollector returns a collector for groups. names[i] is the name of groups[i].
func NewCollector(names []string, groups []*Group) *Collector {
	c := &Collector{names: names, groups: groups}
	add := func(kind prometheus.ValueType, name, help string, value func(*sample) float64) {
		desc := prometheus.NewDesc(prometheus.BuildFQName("pebbledash", "group", name), help, []string{"group"}, nil)
		c.descs = append(c.descs, metricDef{desc, kind, value})
	}
	gauge := func(name, help string, value func(*sample) float64) { add(prometheus.GaugeValue, name, help, value) }
	counter := func(name, help string, value func(*sample) *atomic.Int64) {
		add(prometheus.CounterValue, name, help, func(s *sample) float64 { return float64(value(s).Load()) })
	}
	gauge("has_leader", "Whether a leader of the group is known here.",
		func(s *sample) float64 { return oneIf(s.status.Leader != 0) })
	gauge("is_leader", "Whether this member leads the group.",
		func(s *sample) float64 { return oneIf(s.status.Leader == s.cfg.Replica) })
	gauge("term", "Raft's term.", func(s *sample) float64 { return float64(s.status.Term) })
	gauge("commit_index", "Index of the last entry that is known to be committed.",
		func(s *sample) float64 { return float64(s.status.Commit) })
	gauge("applied_index", "Index of the last entry that is applied here.",
		func(s *sample) float64 { return float64(s.applied) })
	gauge("apply_lag_entries", "Entries that are committed and not applied here yet.",
		func(s *sample) float64 { return float64(s.status.Commit - min(s.status.Commit, s.applied)) })
	gauge("proposals_pending", "Requests that wait for evaluation on this member.",
		func(s *sample) float64 { return float64(s.Queued()) })
	gauge("reads_pending", "Number of reads waiting for raft to confirm that this member is the leader.",
		func(s *sample) float64 { return float64(s.inbox.pendingReads.Load()) })
	gauge("inflight_entries", "Entries that were proposed here and are not applied yet.",
		func(s *sample) float64 { return float64(s.inflightEntries) })
	gauge("inflight_bytes", "Bytes of the entries that were proposed here and are not applied yet.",
		func(s *sample) float64 { return float64(s.inflightBytes) })
	gauge("inflight_budget_bytes", "Bytes of requests that may be proposed and not yet applied. Further requests wait.",
		func(s *sample) float64 {
			bytes, _ := s.cfg.Pacer.budget()
			return float64(min(bytes, s.cfg.MaxInflightBytes))
		})
	gauge("log_first_index", "Index of the first entry in the log. A member that needs earlier entries gets a snapshot.",
		func(s *sample) float64 { return float64(s.first) })
	gauge("log_entries", "Entries in the log.", func(s *sample) float64 { return float64(s.entries) })
	gauge("log_memory_bytes", "Bytes of log entries that are cached in memory.",
		func(s *sample) float64 { return float64(s.tailBytes) })
	gauge("restoring_snapshots", "Snapshots that are being restored.",
		func(s *sample) float64 { return float64(s.counts.restoring.Load()) })
	gauge("staged_bytes", "Bytes received so far of a large entry that was split into parts. The entry is applied when "+
		"its last part arrives.",
		func(s *sample) float64 { return float64(s.cfg.Store.StagedBytes()) })
	counter("evaluated_requests_total", "Requests that were evaluated here.",
		func(s *sample) *atomic.Int64 { return &s.counts.evaluated })
	counter("proposals_committed_total", "Requests that were evaluated here, and are committed and applied.",
		func(s *sample) *atomic.Int64 { return &s.counts.committed })
	counter("proposals_lost_total", "Requests whose outcome is unknown because this member stopped being the cluster's leader.",
		func(s *sample) *atomic.Int64 { return &s.counts.lost })
	counter("proposals_abandoned_total", "Requests whose callers stopped waiting for the outcome. Requests of several groups count in core.",
		func(s *sample) *atomic.Int64 { return &s.counts.abandoned })
	counter("proposals_refused_total", "Entries that raft dropped, and that were proposed again.",
		func(s *sample) *atomic.Int64 { return &s.counts.refused })
	counter("log_appended_bytes_total", "Bytes of the entries that were appended to the log.",
		func(s *sample) *atomic.Int64 { return &s.cfg.Log.appended })
	counter("log_truncations_total", "Truncations of the raft log.",
		func(s *sample) *atomic.Int64 { return &s.cfg.Log.truncations })
	counter("leader_changes_total", "Leader changes seen by this member.",
		func(s *sample) *atomic.Int64 { return &s.counts.leaderChanges })
	counter("fences_total", "Applied log entries with which a new leader of the cluster has taken over the group.",
		func(s *sample) *atomic.Int64 { return &s.counts.fences })
	counter("snapshots_sent_total", "Snapshots that another member has accepted.",
		func(s *sample) *atomic.Int64 { return &s.counts.snapshotsSent })
	counter("snapshots_restored_total", "Snapshots received from other members and restored.",
		func(s *sample) *atomic.Int64 { return &s.counts.restored })
	return c
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		ch <- d.desc
	}
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(ch chan<- prometheus.Metric) {
	for i, g := range c.groups {
		// Read the applied index first, so that it does not exceed the commit index.
		s := sample{Group: g, applied: g.AppliedIndex(), status: g.Status()}
		s.first, s.entries, s.tailBytes = g.cfg.Log.size()
		s.inflightEntries, s.inflightBytes = g.applier.inflight.size()
		for _, d := range c.descs {
			ch <- prometheus.MustNewConstMetric(d.desc, d.kind, d.value(&s), c.names[i]) //nolint:promlinter // It cannot parse this. The served metrics are linted (cmd/pebbledash/e2e/metrics).
		}
	}
}

// size returns the log's first index, its number of entries, and the size of its cache in bytes.
func (l *Log) size() (first, entries uint64, tailBytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.truncated + 1, l.last - l.truncated, l.tailSize
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
