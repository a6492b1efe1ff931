package replication

import (
	"context"
	"fmt"
	"sort"
	"time"

	"github.com/pebbledash/pebbledash/pkg/invariants"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/identity"
	"github.com/pebbledash/pebbledash/storage/internal/link"
	"github.com/pebbledash/pebbledash/storage/internal/logstore"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/internal/statedb"
)

// TruncatorConfig configures a [Truncator]. Its fields are those of member.Config.
type TruncatorConfig struct {
	SnapshotCount  uint64
	CatchUpEntries uint64
	HeldLogBytes   int64
}

// Truncator drops raft log entries that are no longer needed for crash recovery or by other replicas.
type Truncator struct {
	env      *node.Env
	state    *statedb.State
	logs     *logstore.Logs
	replicas *replica.Set
	network  *link.Network
	cfg      TruncatorConfig
}

// NewTruncator returns a Truncator of the replicas' logs. The caller must run [Truncator.Loop].
func NewTruncator(
	env *node.Env, state *statedb.State, logs *logstore.Logs, replicas *replica.Set, network *link.Network, cfg TruncatorConfig,
) *Truncator {
	return &Truncator{env: env, state: state, logs: logs, replicas: replicas, network: network, cfg: cfg}
}

// These constants determine how often the truncator checks whether a raft log is too long. The interval is
// SnapshotCount * checkIntervalPerEntry, clamped to the minimum and maximum below. Frequent checks would be
// costly, because each check may flush the state.
const (
	checkIntervalPerEntry = time.Millisecond
	minLogCheckInterval   = 100 * time.Millisecond
	maxLogCheckInterval   = 10 * time.Second
)

// logCheckInterval returns the interval at which the logs' lengths are checked.
func (tr *Truncator) logCheckInterval() time.Duration {
	entries := min(tr.cfg.SnapshotCount, uint64(maxLogCheckInterval/checkIntervalPerEntry))
	return max(time.Duration(entries)*checkIntervalPerEntry, minLogCheckInterval)
}

// Loop truncates the logs after each flush of the state, and also periodically while any group has laggards. It forces
// a flush if a log grows by SnapshotCount entries.
func (tr *Truncator) Loop(ctx context.Context) {
	ticker := tr.env.Clock.NewTicker(tr.logCheckInterval())
	defer ticker.Stop()
	for {
		var err error
		select {
		case <-ctx.Done():
			return
		case <-tr.state.Flushed():
			tr.updateLaggards(ctx)
		case <-ticker.C():
			if err = tr.logs.Files().SyncMark(); err != nil {
				break
			}
			hadLaggards := tr.updateLaggards(ctx)
			if tr.isLogLong() {
				err = tr.state.Flush()
			} else if !hadLaggards {
				continue
			}
		}
		if err == nil {
			err = tr.Truncate()
		}
		if err != nil {
			tr.env.Fail(err)
			return
		}
	}
}

// isLogLong reports whether flushing the state would let any group truncate at least SnapshotCount log entries.
func (tr *Truncator) isLogLong() bool {
	for _, r := range tr.replicas.All {
		first, _ := r.Log.FirstIndex()
		if end := tr.truncatableUpTo(r, r.AppliedIndex()) + 1; end > first && end-first >= tr.cfg.SnapshotCount {
			return true
		}
	}
	return false
}

// Truncate drops the log entries whose effects are durable in the state. It keeps some of these entries for lagging
// replicas.
func (tr *Truncator) Truncate() error {
	for _, r := range tr.replicas.All {
		durable, err := r.Store.DurableApplied()
		if err == nil {
			if index := tr.truncatableUpTo(r, durable.Index); index > 0 {
				if invariants.Enabled {
					invariants.Assertf(index <= durable.Index, "member: truncating entry %d, but the state is durable only up to %d", index, durable.Index)
				}
				err = r.Log.Truncate(index)
			}
		}
		if err != nil {
			return fmt.Errorf("member: cannot truncate the raft log of group %q: %w", r.Name, err)
		}
	}
	return nil
}

// maxCatchUpBytes limits the disk space spent on keeping log entries for lagging replicas. Limiting the number of
// entries is not enough: all groups share the log files, so keeping one old entry also keeps all newer files.
const maxCatchUpBytes = 256 << 20

// truncatableUpTo returns the index up to which rep's log may be truncated. The result is at most maxIndex.
// REQUIRES: the entries up to maxIndex are applied to the state.
func (tr *Truncator) truncatableUpTo(rep *replica.Replica, maxIndex uint64) uint64 {
	if rep.Replicas().Alone() {
		return maxIndex
	}
	return min(tr.catchUpTruncateIndex(rep.Log, maxIndex), rep.Laggards.MaxTruncateIndex())
}

// catchUpTruncateIndex returns the index up to which the log may be truncated. It leaves enough entries for a slightly
// lagging replica to catch up. The result is at most maxIndex.
func (tr *Truncator) catchUpTruncateIndex(log *group.Log, maxIndex uint64) uint64 {
	first, _ := log.FirstIndex()
	from := min(max(maxIndex-min(maxIndex, tr.cfg.CatchUpEntries), first-1), maxIndex)
	return from + uint64(sort.Search(int(maxIndex-from), func(i int) bool {
		return replica.LogBytesAfter(log, from+uint64(i)) <= maxCatchUpBytes
	}))
}

// updateLaggards releases the log entries that laggards no longer need. A laggard is a replica that is catching up
// after a snapshot. If a group still holds more than HeldLogBytes for laggards, updateLaggards gives up on the
// slowest ones until the limit is met. The abandoned replicas will need another snapshot.
//
// It reports whether any group had a laggard before the call.
func (tr *Truncator) updateLaggards(ctx context.Context) (hadLaggards bool) {
	for _, r := range tr.replicas.All {
		if r.Laggards.IsEmpty() {
			continue
		}
		hadLaggards = true
		all, err := r.AskProgress(ctx)
		if err != nil {
			return false // The member is stopping.
		}
		r.Laggards.UpdateProgress(all, tr.catchUpTruncateIndex(r.Log, r.AppliedIndex()), tr.network.IsLongSilent)
		for held := r.HeldBytes(); held > tr.cfg.HeldLogBytes; held = r.HeldBytes() {
			for _, id := range r.Laggards.DropSlowest() {
				tr.env.Logger.Warn("a member is still too far behind after a snapshot, "+
					"and will need another snapshot; use a faster network link, or reduce the write rate",
					"group", r.Name, "member", identity.FormatID(id), "log_bytes", held)
			}
		}
	}
	return hadLaggards
}
