package membership

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A removed member is allowed to connect as long as any group lists it as a replica.
func TestRemovedMemberAdmittedWhileReplica(t *testing.T) {
	db, err := engine.Open(engine.Config{
		Dir: "state", FS: engine.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	m := &Roster{env: node.New(node.Config{}), replicas: &replica.Set{}}
	for i, voters := range [][]uint64{{1, 3}, {1, 2, 3}} {
		store, err := mvcc.Open(db, mvcc.CoreGroup+mvcc.GroupID(i))
		require.NoError(t, err)
		conf, err := proto.Marshal(&raftpb.ConfState{Voters: voters})
		require.NoError(t, err)
		batch := store.NewBatch()
		require.NoError(t, batch.SetConfState(conf))
		require.NoError(t, batch.Add(1, 1, nil))
		_, err = batch.Commit()
		require.NoError(t, err)
		m.replicas.All = append(m.replicas.All, &replica.Replica{Store: store})
	}
	removed := map[uint64]bool{2: true, 4: true}
	m.env.ID.MemberID = 3
	needed, err := m.stillNeeded(removed)
	require.NoError(t, err)
	require.Equal(t, map[uint64]bool{2: true}, needed)

	m.env.ID.MemberID = 5 // This member is not a voter.
	needed, err = m.stillNeeded(removed)
	require.NoError(t, err)
	require.Equal(t, removed, needed)
}
