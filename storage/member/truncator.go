package member

import (
	"context"
	"fmt"
	"sort"
	"time"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/group"
)

// truncator drops raft log entries that are no longer needed for crash recovery or by other replicas.
type truncator struct {
	*env
	backend *backend
	network *network
}

// These constants determine how often the truncator checks whether a raft log is too long. The interval is
// Config.SnapshotCount * checkIntervalPerEntry, clamped to the minimum and maximum below. Frequent checks would be
// costly, because each check may flush the state.
const (
	checkIntervalPerEntry = time.Millisecond
	minLogCheckInterval   = 100 * time.Millisecond
	maxLogCheckInterval   = 10 * time.Second
)

// logCheckInterval returns the interval at which the logs' lengths are checked.
func (c *Config) logCheckInterval() time.Duration {
	entries := min(c.SnapshotCount, uint64(maxLogCheckInterval/checkIntervalPerEntry))
	return max(time.Duration(entries)*checkIntervalPerEntry, minLogCheckInterval)
}

// loop truncates the logs after each flush of the state, and also periodically while any group has laggards. It forces
// a flush if a log grows by Config.SnapshotCount entries.
func (tr *truncator) loop(ctx context.Context) {
	ticker := tr.cfg.Clock.NewTicker(tr.cfg.logCheckInterval())
	defer ticker.Stop()
	for {
		var err error
		select {
		case <-ctx.Done():
			return
		case <-tr.backend.flushed:
			tr.updateLaggards(ctx)
		case <-ticker.C():
			if files, ok := tr.backend.logs.(logFiles); ok {
				if err = files.SyncMark(); err != nil {
					break
				}
			}
			hadLaggards := tr.updateLaggards(ctx)
			if tr.isLogLong() {
				err = tr.backend.flushState()
			} else if !hadLaggards {
				continue
			}
		}
		if err == nil {
			err = tr.truncate()
		}
		if err != nil {
			tr.fail(err)
			return
		}
	}
}

// isLogLong reports whether flushing the state would let any group truncate at least SnapshotCount log entries.
func (tr *truncator) isLogLong() bool {
	for _, r := range tr.backend.replicas {
		first, _ := r.log.FirstIndex()
		if end := tr.truncatableUpTo(r, r.AppliedIndex()) + 1; end > first && end-first >= tr.cfg.SnapshotCount {
			return true
		}
	}
	return false
}

// truncate drops the log entries whose effects are durable in the state. It keeps some of these entries for lagging
// replicas.
func (tr *truncator) truncate() error {
	for _, r := range tr.backend.replicas {
		durable, err := r.store.DurableApplied()
		if err == nil {
			if index := tr.truncatableUpTo(r, durable.Index); index > 0 {
				if invariants.Enabled {
					invariants.Assertf(index <= durable.Index, "member: truncating entry %d, but the state is durable only up to %d", index, durable.Index)
				}
				err = r.log.Truncate(index)
			}
		}
		if err != nil {
			return fmt.Errorf("member: cannot truncate the raft log of group %q: %w", r.name, err)
		}
	}
	return nil
}

// maxCatchUpBytes limits the disk space spent on keeping log entries for lagging replicas. Limiting the number of
// entries is not enough: all groups share the log files, so keeping one old entry also keeps all newer files.
const maxCatchUpBytes = 256 << 20

// truncatableUpTo returns the index up to which rep's log may be truncated. The result is at most maxIndex.
// REQUIRES: the entries up to maxIndex are applied to the state.
func (tr *truncator) truncatableUpTo(rep *replica, maxIndex uint64) uint64 {
	if rep.Replicas().Alone() {
		return maxIndex
	}
	return min(tr.cfg.catchUpTruncateIndex(rep.log, maxIndex), rep.laggards.maxTruncateIndex())
}

// catchUpTruncateIndex returns the index up to which the log may be truncated. It leaves enough entries for a slightly
// lagging replica to catch up. The result is at most maxIndex.
func (c *Config) catchUpTruncateIndex(log *group.Log, maxIndex uint64) uint64 {
	first, _ := log.FirstIndex()
	from := min(max(maxIndex-min(maxIndex, c.CatchUpEntries), first-1), maxIndex)
	return from + uint64(sort.Search(int(maxIndex-from), func(i int) bool {
		return logBytesAfter(log, from+uint64(i)) <= maxCatchUpBytes
	}))
}

// logBytesAfter returns the disk space needed to keep the entries after the given index.
func logBytesAfter(log *group.Log, index uint64) int64 {
	// Use the size of the entries or the size of the log files that hold them, whichever is larger. The file size is 0
	// if the log is stored in Pebble.
	return max(log.BytesBehind(index), log.PinnedBytes(index+1))
}

// updateLaggards releases the log entries that laggards no longer need. A laggard is a replica that is catching up
// after a snapshot. If a group still holds more than Config.HeldLogBytes for laggards, updateLaggards gives up on the
// slowest ones until the limit is met. The abandoned replicas will need another snapshot.
//
// It reports whether any group had a laggard before the call.
func (tr *truncator) updateLaggards(ctx context.Context) (hadLaggards bool) {
	for _, r := range tr.backend.replicas {
		if r.laggards.isEmpty() {
			continue
		}
		hadLaggards = true
		all, err := r.progress(ctx)
		if err != nil {
			return false // The member is stopping.
		}
		r.laggards.updateProgress(all, tr.cfg.catchUpTruncateIndex(r.log, r.AppliedIndex()), tr.network.isLongSilent)
		for held := r.heldBytes(); held > tr.cfg.HeldLogBytes; held = r.heldBytes() {
			for _, id := range r.laggards.dropSlowest() {
				tr.cfg.Logger.Warn("a member is still too far behind after a snapshot, "+
					"and will need another snapshot; use a faster network link, or reduce the write rate",
					"group", r.name, "member", FormatID(id), "log_bytes", held)
			}
		}
	}
	return hadLaggards
}
