package replica

import (
	"context"
	"encoding/binary"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Replica is this member's replica of one group, with its log and its state.
type Replica struct {
	// Group is nil until [Set.OpenGroups].
	*group.Group
	GroupID mvcc.GroupID
	Name    string
	Log     *group.Log
	Store   *mvcc.Store
	// Laggards tracks the followers that are catching up from a snapshot, so that the leader keeps the log entries that
	// they will need next.
	Laggards Laggards

	// incomingSnapshots is the number of snapshots being received.
	incomingSnapshots atomic.Int64
}

// BeginReceiving makes [Set.IsRestoring] report a snapshot, until end is called.
func (r *Replica) BeginReceiving() (end func()) {
	r.incomingSnapshots.Add(1)
	return func() { r.incomingSnapshots.Add(-1) }
}

// AskProgress returns the replication progress of the other replicas. It is empty unless this replica is the leader.
func (r *Replica) AskProgress(ctx context.Context) (map[uint64]group.Progress, error) {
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

// EncodedSnapshotSize encodes a low estimate of the size of r's snapshot, so that the receiver can check its free disk
// space. The estimate is sent in the snapshot's Data field, which raft ignores.
func (r *Replica) EncodedSnapshotSize() []byte {
	onDisk, err := r.Store.DiskUsage()
	if err != nil {
		return nil // If the size is missing, the receiver skips its disk space check.
	}
	return binary.BigEndian.AppendUint64(nil, min(onDisk, uint64(max(r.Store.Bytes(), 0))))
}
