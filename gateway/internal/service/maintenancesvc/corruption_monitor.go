package maintenancesvc

import (
	"context"
	"log/slog"
	"time"

	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/member"
)

// maxComparisons limits the attempts to compare the members' data after one compaction. Otherwise a member that stays
// down would cause endless retries, each reading all keys.
const maxComparisons = 3

// ComparedStore is the part of gateway.Store that a CorruptionMonitor uses.
type ComparedStore interface {
	Leader() uint64
	Compacted() int64
	Compare(ctx context.Context) (member.Comparison, error)
}

// CorruptionMonitor checks that all members have the same data, and raises the CORRUPT alarm for a member whose data
// differs. Only the leader of the core group performs the checks.
type CorruptionMonitor struct {
	*service.Base
	Store ComparedStore
	// See gateway.Config for these settings.
	CorruptCheckTime     time.Duration
	CompactHashCheckTime time.Duration
}

// Run compares the members' data periodically, until ctx ends. It uses two timers. The first (CorruptCheckTime)
// triggers a comparison on every tick. The second (CompactHashCheckTime) does so only after a new compaction.
// Compactions up to checkedRev count as already checked.
func (m *CorruptionMonitor) Run(ctx context.Context, checkedRev int64) {
	periodicTicks, stopPeriodic := m.tickEvery(m.CorruptCheckTime)
	defer stopPeriodic()
	compactions, stopCompactions := m.tickEvery(m.CompactHashCheckTime)
	defer stopCompactions()
	// attempts counts the comparisons since the compacted revision last changed.
	attempts := 0
	lastSeen := checkedRev
	for {
		select {
		case <-ctx.Done():
			return
		case <-periodicTicks:
		case <-compactions:
			if m.Store.Compacted() == checkedRev {
				continue // There is no new compaction to check.
			}
		}
		if m.Store.Leader() != m.MemberID {
			continue
		}
		if now := m.Store.Compacted(); now != lastSeen {
			attempts = 0
			lastSeen = now
		}
		if attempts++; m.CompareMembers(ctx) || attempts >= maxComparisons {
			checkedRev = lastSeen
		}
	}
}

// tickEvery returns a channel that ticks at the interval d. If d is 0, the channel never ticks.
func (m *CorruptionMonitor) tickEvery(d time.Duration) (ticks <-chan time.Time, stop func()) {
	if d == 0 {
		return nil, func() {}
	}
	ticker := m.Clock.NewTicker(d)
	return ticker.C(), ticker.Stop
}

// CompareMembers compares the members' data once. It returns false if it could not check every member or could not
// raise an alarm.
func (m *CorruptionMonitor) CompareMembers(ctx context.Context) bool {
	began := m.Clock.Now()
	c, err := m.Store.Compare(ctx)
	if err != nil {
		if ctx.Err() == nil {
			m.Log.Warn("cannot compare the data of the members", slog.Any("error", err))
		}
		return false
	}
	m.Log.Info("compared the data of the members", slog.Int64("revision", c.Revision),
		slog.Int("members", len(c.Compared)), slog.Int("missing", len(c.Missing)),
		slog.Int("different", len(c.Different)), slog.Duration("took", m.Clock.Since(began)))
	corruptIDs := c.Different
	if c.IsTie() {
		corruptIDs = []uint64{0} // As in etcd, ID 0 means that the corrupt member is unknown.
	}
	complete := len(c.Missing) == 0
	for _, id := range corruptIDs {
		if !m.Alarms.Raise(ctx, alarm.Alarm{Kind: alarm.Corrupt, Member: id}) {
			complete = false
		}
	}
	return complete
}
