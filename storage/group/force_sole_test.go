package group

import (
	"testing"

	"github.com/klauspost/compress/s2"
	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// EachUnapplied must skip the log entries that never take effect, such as duplicates and entries of an ended epoch.
// Otherwise the recovery from a lost quorum would mistake them for real writes.
func TestEachUnapplied(t *testing.T) {
	fs := engine.NewMem()
	l := openLogs(t, fs)
	db := openDB(t, fs, "state", func(err error) { t.Error(err) })
	defer l.close(t)
	defer func() { require.NoError(t, db.Close()) }()
	store, err := mvcc.Open(db, mvcc.CoreGroup)
	require.NoError(t, err)
	long := (&entry{kind: KindCompletion, epoch: 3, number: 2, id: 10, effects: []byte("effects")}).encode()
	var logged []*raftpb.Entry
	for i, e := range []entry{
		{kind: KindFence, epoch: 2},
		{kind: KindEffects, epoch: 2, number: 1},
		{kind: KindEffects, epoch: 2, number: 1}, // repeated
		{kind: KindEffects, epoch: 2, number: 3}, // out of order
		{kind: KindFence, epoch: 3},
		{kind: KindFence, epoch: 2},              // late
		{kind: KindEffects, epoch: 2, number: 1}, // late
		{kind: KindCompletion, epoch: 3, number: 1, id: 9},
		{kind: KindPiece, epoch: 3, number: 2, effects: s2.Encode(nil, long[:4])},
		{kind: KindPiece, epoch: 3, number: 2, effects: s2.Encode(nil, long[:4])}, // repeated
		{kind: KindEnd, epoch: 3, number: 2, id: 1, effects: s2.Encode(nil, long[4:])},
		{kind: KindEffects, epoch: 3, number: 3},
	} {
		logged = append(logged, logEntry(uint64(i+1), 1, 0))
		logged[i].Data = e.encode()
	}
	require.NoError(t, l.log.BeginEmpty())
	l.write(appendMessage(1, 1, 1, logged...))

	var got []Unapplied
	require.NoError(t, l.log.EachUnapplied(store, func(e Unapplied) error {
		e.Effects = nil
		got = append(got, e)
		return nil
	}))
	require.Equal(t, []Unapplied{
		{Index: 1, Epoch: 2, Kind: KindFence, Committed: true},
		{Index: 2, Epoch: 2, Kind: KindEffects},
		{Index: 5, Epoch: 3, Kind: KindFence},
		{Index: 8, Epoch: 3, Kind: KindCompletion, Completes: 9},
		{Index: 11, Epoch: 3, Kind: KindCompletion, Completes: 10},
		{Index: 12, Epoch: 3, Kind: KindEffects},
	}, got)

	// The applier would refuse pieces that form an entry of another epoch. So EachUnapplied must refuse them too.
	foreign := (&entry{kind: KindEffects, epoch: 2, number: 4}).encode()
	end := logEntry(13, 1, 0)
	end.Data = (&entry{kind: KindEnd, epoch: 3, number: 4, effects: s2.Encode(nil, foreign)}).encode()
	l.write(appendMessage(1, 1, 1, end))
	require.ErrorContains(t, l.log.EachUnapplied(store, func(Unapplied) error { return nil }), "the wrong header")
}
