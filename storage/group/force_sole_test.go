package group

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// tailOf returns the Tail of a log that holds the given entries. Only the first is committed, and none is applied.
func tailOf(t *testing.T, entries ...entry) Tail {
	t.Helper()
	fs := engine.NewMem()
	l, db := openLogs(t, fs), openDB(t, fs, "state", func(err error) { t.Error(err) })
	defer l.close(t)
	defer func() { require.NoError(t, db.Close()) }()
	store, err := mvcc.Open(db, mvcc.CoreGroup)
	require.NoError(t, err)
	var logged []*raftpb.Entry
	for i, e := range entries {
		logged = append(logged, logEntry(uint64(i+1), 1, 0))
		logged[i].Data = e.encode()
	}
	require.NoError(t, l.log.BeginEmpty())
	l.write(appendMessage(1, 1, 1, logged...))
	tail, err := l.log.Tail(store)
	require.NoError(t, err)
	return tail
}

func TestLastToKeep(t *testing.T) {
	fence := func(epoch uint64) entry { return entry{kind: KindFence, epoch: epoch} }
	write := func(epoch uint64) entry { return entry{kind: KindEffects, epoch: epoch, number: 1} }
	tail := tailOf(t, fence(2), write(2), entry{kind: KindCompletion, epoch: 2, number: 2, id: 9})
	require.Equal(t, Tail{Committed: 1, Last: 3, Fenced: 2, Begun: 2, Completed: 9}, tail)
	keptBeside := func(other ...entry) uint64 { return tail.LastToKeep([]Tail{tail, tailOf(t, other...)}) }
	require.Equal(t, tail.Last, keptBeside(fence(2), write(2)))
	require.Equal(t, tail.Last, keptBeside(fence(2), write(2), fence(3)), "the next epoch has reused no revision")
	require.Equal(t, tail.Committed, keptBeside(fence(2), fence(3), write(3)))
}
