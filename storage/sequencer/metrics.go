package sequencer

import (
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// counts holds the values of the metrics.
type counts struct {
	begun, readPoints atomic.Int64
	rounds, calls     atomic.Int64
	heldMicros        atomic.Int64
}

// subsystem is the prefix of the metrics' names. In these names, "reign" means the sequencer and "crossing" means
// multi-group. Keep both words, because dashboards and alerts depend on them.
const subsystem = "reign"

// Register registers the sequencer's metrics.
func (s *Sequencer) Register(reg prometheus.Registerer) {
	auto := promauto.With(reg)
	gauge := func(name, help string, value func() float64) {
		auto.NewGaugeFunc(prometheus.GaugeOpts{Namespace: "pebbledash", Subsystem: subsystem, Name: name, Help: help}, value)
	}
	counter := func(name, help string, value *atomic.Int64) {
		auto.NewCounterFunc(prometheus.CounterOpts{
			Namespace: "pebbledash", Subsystem: subsystem, Name: name, Help: help,
		}, func() float64 { return float64(value.Load()) })
	}
	gauge("epoch", "This member's raft term as the cluster's leader. 0 if it is neither the leader nor about to take over.",
		func() float64 {
			epoch, _ := s.Epoch()
			return float64(epoch)
		})
	gauge("is_sequencer", "Whether this member is the cluster's leader, and hands out revisions.",
		func() float64 {
			if _, begun := s.Epoch(); begun {
				return 1
			}
			return 0
		})
	gauge("pending_crossings", "Requests of several raft groups that are queued or running.",
		func() float64 {
			s.mu.Lock()
			defer s.mu.Unlock()
			n := len(s.queue)
			if s.round != nil {
				n += len(s.round.calls)
			}
			return float64(n)
		})
	counter("begun_total", "Times that this member has become the cluster's leader.", &s.counts.begun)
	counter("read_points_total", "Requests for a linearizable read point (the equivalent of etcd's read index) that "+
		"this member has served as the leader.", &s.counts.readPoints)
	counter("crossing_requests_total", "Requests involving more than one raft group that the leader has started to "+
		"process.", &s.counts.calls)
	counter("crossing_rounds_total", "Batches of requests that involve more than one raft group.", &s.counts.rounds)
	auto.NewCounterFunc(prometheus.CounterOpts{
		Namespace: "pebbledash", Subsystem: subsystem, Name: "crossing_hold_seconds_total",
		Help: "Total time for which multi-group requests have blocked their groups.",
	}, func() float64 { return float64(s.counts.heldMicros.Load()) / 1e6 })
}

func (s *Sequencer) noteRoundLocked(rd *round) {
	if rd.pause == nil {
		s.counts.rounds.Add(1)
	}
	if s.cfg.Clock != nil {
		rd.startTime = s.cfg.Clock.Now()
	}
}

// noteReleaseLocked records how long a batch of multi-group requests kept its groups from evaluating other requests.
func (s *Sequencer) noteReleaseLocked(rd *round) {
	if s.cfg.Clock != nil && rd.pause == nil {
		s.counts.heldMicros.Add(int64(s.cfg.Clock.Since(rd.startTime) / time.Microsecond))
	}
}
