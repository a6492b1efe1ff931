package member

import (
	"context"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// replica is this member's replica of one group, with its log and its state.
type replica struct {
	*group.Group
	id    mvcc.GroupID
	name  string
	log   *group.Log
	store *mvcc.Store
	// laggards tracks the followers that are catching up from a snapshot, so that the leader keeps the log entries that
	// they will need next.
	laggards laggards
	// incomingSnapshots is the number of snapshots being received.
	incomingSnapshots atomic.Int64
	// receivedBytes counts the bytes of all incoming snapshots.
	receivedBytes atomic.Int64
	// lastAckedIndex is the log index in this replica's last response to a raft append.
	lastAckedIndex atomic.Uint64
	// shownRevision is at least the revision of the group's newest change that a read has seen above the closed revision.
	shownRevision atomic.Int64
	// completed is the ID of the last multi-group change that this group applied before the current epoch.
	completed atomic.Uint64
}

// progress returns the replication progress of the other replicas. It is empty unless this replica is the leader.
func (r *replica) progress(ctx context.Context) (map[uint64]group.Progress, error) {
	got := make(chan map[uint64]group.Progress, 1)
	if err := r.Progress(func(all map[uint64]group.Progress) { got <- all }); err != nil {
		return nil, err
	}
	select {
	case all := <-got:
		return all, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
