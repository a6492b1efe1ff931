package gateway

import (
	"context"
	"log/slog"
	"time"

	"github.com/pebbledash/pebbledash/storage/alarm"
)

// maxComparisons limits the attempts to compare the members after one compaction. Each attempt reads all keys, and a
// member may be down for a long time.
const maxComparisons = 3

// monitorCorruption periodically compares the members' data, and raises the CORRUPT alarm for any member that differs.
// Only the leader compares. See Config.CorruptCheckTime.
//
// compacted is the compacted revision at the server's start.
func (s *Server) monitorCorruption(compacted int64) {
	always, stopAlways := s.tickEvery(s.cfg.CorruptCheckTime)
	defer stopAlways()
	compactions, stopCompactions := s.tickEvery(s.cfg.CompactHashCheckTime)
	defer stopCompactions()
	// attempts counts the comparisons since the compacted revision last changed.
	attempts, lastSeen := 0, compacted
	for {
		select {
		case <-s.stopping:
			return
		case <-always:
		case <-compactions:
			if s.store.Compacted() == compacted {
				continue
			}
		}
		if s.store.Leader() != s.headers.memberID {
			continue
		}
		if now := s.store.Compacted(); now != lastSeen {
			attempts, lastSeen = 0, now
		}
		if attempts++; s.compareMembers(s.lifetime) || attempts >= maxComparisons {
			compacted = lastSeen
		}
	}
}

// tickEvery returns a channel that ticks at the interval d. If d is 0, the channel never ticks.
func (s *Server) tickEvery(d time.Duration) (when <-chan time.Time, stop func()) {
	if d == 0 {
		return nil, func() {}
	}
	ticker := s.clock.NewTicker(d)
	return ticker.C(), ticker.Stop
}

// compareMembers compares the members' data once. It reports whether all members were compared, and all
// necessary alarms were raised.
func (s *Server) compareMembers(ctx context.Context) bool {
	began := s.clock.Now()
	c, err := s.store.Compare(ctx)
	if err != nil {
		if ctx.Err() == nil {
			s.log.Warn("cannot compare the data of the members", slog.Any("error", err))
		}
		return false
	}
	s.log.Info("compared the data of the members", slog.Int64("revision", c.Revision),
		slog.Int("members", len(c.Compared)), slog.Int("missing", len(c.Missing)),
		slog.Int("different", len(c.Different)), slog.Duration("took", s.clock.Since(began)))
	suspects := c.Different
	if c.IsTie() {
		suspects = []uint64{0} // As in etcd, ID 0 means that the corrupt member is unknown.
	}
	complete := len(c.Missing) == 0
	for _, id := range suspects {
		if !s.alarms.raise(ctx, alarm.Alarm{Kind: alarm.Corrupt, Member: id}) {
			complete = false
		}
	}
	return complete
}
