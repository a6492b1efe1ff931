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

// The logs are truncated after each flush of the state, which comes by itself when the
// memtable is full. Where that takes more than Config.SnapshotCount entries the state is
// flushed for the logs. How often is bounded by what the count says of its user: every flush
// costs some syncs and a table that is to be compacted, and a thousand entries a second soon
// fill a memtable anyway.
const (
	lookPerEntry    = time.Millisecond
	minLookInterval = 100 * time.Millisecond
	maxLookInterval = 10 * time.Second
)

// lookInterval is how often is looked whether a log is to be truncated.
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

// isLogLong says whether a log has more entries than it should, if the state were durable.
func (tr *truncator) isLogLong() bool {
	for _, r := range tr.backend.replicas {
		first, _ := r.log.FirstIndex()
		if end := tr.keepFor(r, r.AppliedIndex()) + 1; end > first && end-first >= tr.cfg.SnapshotCount {
			return true
		}
	}
	return false
}

// truncate truncates each log as far as the state would survive a crash without it.
func (tr *truncator) truncate() error {
	for _, r := range tr.backend.replicas {
		durable, err := r.store.DurableApplied()
		if err == nil {
			if index := tr.keepFor(r, durable.Index); index > 0 {
				err = r.log.Truncate(index)
			}
		}
		if err != nil {
			return fmt.Errorf("member: truncate log of %s: %w", r.name, err)
		}
	}
	return nil
}

// maxCatchUpBytes bounds what is kept of a log for replicas that are a little behind, and what log
// files. The groups share these, so that the entries of one that is seldom written to may keep all
// that the others have written since.
const maxCatchUpBytes = 256 << 20

// keepFor returns up to where a log may be truncated, if the state needs
// nothing up to index.
func (tr *truncator) keepFor(rep *replica, index uint64) uint64 {
	if rep.Replicas().Alone() {
		return index
	}
	return min(tr.cfg.catchUpBehind(rep.log, index), rep.laggards.keptBehind())
}

// catchUpBehind returns behind which entry a log is kept for replicas that are a little behind.
func (c *Config) catchUpBehind(log *group.Log, index uint64) uint64 {
	first, _ := log.FirstIndex()
	from := min(max(index-min(index, c.CatchUpEntries), first-1), index)
	return from + uint64(sort.Search(int(index-from), func(i int) bool {
		return bytesFor(log, from+uint64(i)) <= maxCatchUpBytes
	}))
}

// bytesFor returns how many bytes are kept with the entries behind one: theirs, or those of the files
// that they are in, if that is more.
func bytesFor(log *group.Log, behind uint64) int64 {
	return max(log.BytesBehind(behind), log.BytesKept(behind+1))
}

// followLaggards looks whether the logs need still be kept for replicas that lag.
func (tr *truncator) followLaggards(ctx context.Context) {
	for _, r := range tr.backend.replicas {
		if r.laggards.isEmpty() {
			continue
		}
		all, err := r.progress(ctx)
		if err != nil {
			return // it stops
		}
		applied := r.AppliedIndex()
		r.laggards.follow(all, applied-min(applied, tr.cfg.CatchUpEntries), tr.network.isGone)
		for held := r.heldBytes(); held > tr.cfg.HeldLogBytes; held = r.heldBytes() {
			for _, id := range r.laggards.giveUp() {
				tr.cfg.Logger.Warn("a member lags so far behind that the log is not kept for it any more: it needs another snapshot, "+
					"and a faster link or fewer writes", "group", r.name, "member", FormatID(id), "log_bytes", held)
			}
		}
	}
}
