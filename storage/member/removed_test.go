package member

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// A removed member is allowed to connect as long as any group lists it as a replica.
func TestRemovedMemberAdmittedWhileReplica(t *testing.T) {
	m := newStubMember(t)
	for i, voters := range [][]uint64{{1, 3}, {1, 2, 3}} {
		store := m.backend.space.Store(mvcc.CoreGroup + mvcc.GroupID(i))
		conf, err := proto.Marshal(&raftpb.ConfState{Voters: voters})
		require.NoError(t, err)
		batch := store.NewBatch()
		require.NoError(t, batch.SetConfState(conf))
		require.NoError(t, batch.Add(1, 1, nil))
		_, err = batch.Commit()
		require.NoError(t, err)
		m.backend.replicas = append(m.backend.replicas, &replica{store: store})
	}
	removed := map[uint64]bool{2: true, 4: true}
	m.id.MemberID = 3
	needed, err := m.membership.stillNeeded(removed)
	require.NoError(t, err)
	require.Equal(t, map[uint64]bool{2: true}, needed)

	m.id.MemberID = 5 // This member is not a voter.
	needed, err = m.membership.stillNeeded(removed)
	require.NoError(t, err)
	require.Equal(t, removed, needed)
}
