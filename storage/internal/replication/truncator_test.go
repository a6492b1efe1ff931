package replication

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/raftlog"
)

// costlyLogs makes the log entries in [first, upTo] look too costly to keep. It reports that they pin more than
// maxCatchUpBytes.
type costlyLogs struct {
	*raftlog.Files
	first, upTo uint64
}

func (l *costlyLogs) PinnedBytes(_ mvcc.GroupID, index uint64) int64 {
	if index < l.first || index > l.upTo {
		return 0
	}
	return maxCatchUpBytes + 1
}

// TestIdleGroupLogIsTruncated: the log of a quiet group is truncated repeatedly while other groups write.
func TestIdleGroupLogIsTruncated(t *testing.T) {
	files, err := raftlog.Open(raftlog.Config{FS: engine.NewMem(), Fatal: func(err error) { t.Error(err) }})
	require.NoError(t, err)
	change := raftlog.Change{Group: 1, Restart: &raftlog.Position{}}
	for i := range uint64(100) {
		change.Entries = append(change.Entries, &raftpb.Entry{Index: new(i + 1), Term: new(uint64(1))})
	}
	require.NoError(t, files.Write([]raftlog.Change{change}, true))
	logs := &costlyLogs{Files: files}
	log, err := group.OpenLog(logs, 1)
	require.NoError(t, err)
	tr := Truncator{cfg: TruncatorConfig{CatchUpEntries: 80}}
	require.EqualValues(t, 20, tr.catchUpTruncateIndex(log, 100))
	for _, upTo := range []uint64{0, 30, 60, 70, 95, 100} {
		logs.upTo = upTo
		require.Equal(t, max(20, upTo), tr.catchUpTruncateIndex(log, 100))
		if upTo > 20 {
			r := replica.Replica{Log: log}
			r.Laggards.Begin(&raftpb.Message{Snapshot: &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: new(upTo - 1)}}})
			require.EqualValues(t, maxCatchUpBytes+1, r.HeldBytes(), "the log that is kept for the receiver of a snapshot")
		}
		require.NoError(t, log.Truncate(max(20, upTo)))
		logs.first = max(20, upTo) + 1
	}
	require.EqualValues(t, 100, tr.catchUpTruncateIndex(log, 100))
	require.NoError(t, files.Close())
}

// largeEntryLogs simulates a log that has 100 entries of 100 MiB each.
type largeEntryLogs struct{ group.RowLogs }

func (largeEntryLogs) Load(_ mvcc.GroupID, entry func(raftlog.Position, int) error) (s raftlog.LogState, begun bool, err error) {
	for i := range uint64(100) {
		err = errors.Join(err, entry(raftlog.Position{Index: i + 1, Term: 1}, 100<<20))
	}
	return s, true, err
}

// TestLargeEntries checks that truncation keeps fewer than CatchUpEntries entries if they are very large.
func TestLargeEntries(t *testing.T) {
	log, err := group.OpenLog(largeEntryLogs{}, 1)
	require.NoError(t, err)
	tr := Truncator{cfg: TruncatorConfig{CatchUpEntries: 80}}
	require.EqualValues(t, 98, tr.catchUpTruncateIndex(log, 100))
	require.EqualValues(t, 50, tr.catchUpTruncateIndex(log, 50), "entries after the applied index must be kept")
}
