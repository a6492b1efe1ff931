package member

import (
	"context"
	"fmt"
	"sort"
	"time"

	"github.com/pebbledash/pebbledash/storage/group"
)

// truncator drops the log entries that neither the state nor another replica needs.
type truncator struct {
	*env
	backend *backend
	network *network
}

// The logs are truncated after each flush of the state, which happens when the memtable is full. If a log grows by
// Config.SnapshotCount entries before that, the state is flushed early. The larger SnapshotCount is, the less often the
// logs' lengths are checked. There is no hurry to flush early: each flush costs several syncs and adds a table for LSM
// compaction, and a busy cluster soon fills the memtable anyway.
const (
	lookPerEntry    = time.Millisecond
	minLookInterval = 100 * time.Millisecond
	maxLookInterval = 10 * time.Second
)

// lookInterval returns the interval at which the logs' lengths are checked.
func (c *Config) lookInterval() time.Duration {
	entries := min(c.SnapshotCount, uint64(maxLookInterval/lookPerEntry))
	return max(time.Duration(entries)*lookPerEntry, minLookInterval)
}

// loop drops log entries that the state no longer needs.
func (tr *truncator) loop(ctx context.Context) {
	ticker := tr.cfg.Clock.NewTicker(tr.cfg.lookInterval())
	defer ticker.Stop()
	for {
		var err error
		select {
		case <-ctx.Done():
			return
		case <-tr.backend.flushed:
			tr.followLaggards(ctx)
		case <-ticker.C():
			tr.followLaggards(ctx)
			if !tr.isLogLong() {
				continue
			}
			err = tr.backend.flushState()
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

// isLogLong reports whether a flush of the state would let a log drop SnapshotCount entries.
func (tr *truncator) isLogLong() bool {
	for _, r := range tr.backend.replicas {
		first, _ := r.log.FirstIndex()
		if end := tr.truncatableUpTo(r, r.AppliedIndex()) + 1; end > first && end-first >= tr.cfg.SnapshotCount {
			return true
		}
	}
	return false
}

// truncate truncates each log up to the index that the state has on disk.
func (tr *truncator) truncate() error {
	for _, r := range tr.backend.replicas {
		durable, err := r.store.DurableApplied()
		if err == nil {
			if index := tr.truncatableUpTo(r, durable.Index); index > 0 {
				err = r.log.Truncate(index)
			}
		}
		if err != nil {
			return fmt.Errorf("member: truncate log of %s: %w", r.name, err)
		}
	}
	return nil
}

// maxCatchUpBytes bounds the size of the entries and log files that are kept for slightly lagging replicas. The
// groups share the files, so without this bound an old entry of a quiet group could pin everything that the other
// groups have written since.
const maxCatchUpBytes = 256 << 20

// truncatableUpTo returns the index up to which a log may be truncated, given that the state no longer needs the
// entries up to index.
func (tr *truncator) truncatableUpTo(rep *replica, index uint64) uint64 {
	if rep.Replicas().Alone() {
		return index
	}
	return min(tr.cfg.catchUpBehind(rep.log, index), rep.laggards.keptBehind())
}

// catchUpBehind returns the index up to which the log may be truncated, so that slightly lagging replicas can still
// catch up from it. The parameter index identifies the last entry that the state no longer needs.
func (c *Config) catchUpBehind(log *group.Log, index uint64) uint64 {
	first, _ := log.FirstIndex()
	from := min(max(index-min(index, c.CatchUpEntries), first-1), index)
	return from + uint64(sort.Search(int(index-from), func(i int) bool {
		return bytesFor(log, from+uint64(i)) <= maxCatchUpBytes
	}))
}

// bytesFor returns the disk space needed to keep the log's entries after the given index. That is the size of the
// entries, or the size of their files if it is larger.
func bytesFor(log *group.Log, behind uint64) int64 {
	return max(log.BytesBehind(behind), log.BytesKept(behind+1))
}

// followLaggards releases the log entries that are kept for lagging replicas, once those replicas no longer need them.
// It also gives up on lagging replicas if the kept entries exceed HeldLogBytes.
func (tr *truncator) followLaggards(ctx context.Context) {
	for _, r := range tr.backend.replicas {
		if r.laggards.isEmpty() {
			continue
		}
		all, err := r.progress(ctx)
		if err != nil {
			return // The member is stopping.
		}
		applied := r.AppliedIndex()
		r.laggards.follow(all, applied-min(applied, tr.cfg.CatchUpEntries), tr.network.isGone)
		for held := r.heldBytes(); held > tr.cfg.HeldLogBytes; held = r.heldBytes() {
			for _, id := range r.laggards.giveUp() {
				tr.cfg.Logger.Warn("cannot retain the log for a member that lags too far behind; it will need another snapshot; "+
					"give it a faster link, or reduce the write rate", "group", r.name, "member", FormatID(id), "log_bytes", held)
			}
		}
	}
}
