package replication

import (
	"encoding/binary"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/storage/internal/node"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestRefusedTransfers sends a member invalid data, as raft snapshots and as long messages. Each error must explain
// what is wrong.
func TestRefusedTransfers(t *testing.T) {
	rt := &Transport{env: node.New(node.Config{}), replicas: &replica.Set{}}
	rt.env.ID.MemberID = 1
	rt.replicas.All = []*replica.Replica{{GroupID: mvcc.CoreGroup}}

	garbage := []byte{0xff}
	misaddressed, err := proto.Marshal(&raftpb.Message{Type: raftpb.MsgSnap.Enum(), To: new(uint64(0xab))})
	require.NoError(t, err)

	snapshot := func(g mvcc.GroupID, msg []byte) error {
		header := append(binary.BigEndian.AppendUint16(nil, uint16(g)), msg...)
		return rt.ReceiveSnapshot(t.Context(), 2, header, nil)
	}
	require.ErrorContains(t, snapshot(mvcc.CoreGroup+1, misaddressed), "unknown group")
	require.ErrorContains(t, snapshot(mvcc.CoreGroup, garbage), "cannot decode the header")
	require.ErrorContains(t, snapshot(mvcc.CoreGroup, misaddressed), "addressed to member ab")
	empty, err := proto.Marshal(&raftpb.Message{Type: raftpb.MsgSnap.Enum(), To: &rt.env.ID.MemberID})
	require.NoError(t, err)
	require.ErrorContains(t, snapshot(mvcc.CoreGroup, empty), "has no metadata")

	long := func(msg []byte) error {
		return rt.receiveLong(0, func() (chunk []byte, err error) {
			if msg == nil {
				return nil, io.EOF
			}
			chunk, msg = msg, nil
			return chunk, nil
		})
	}
	require.ErrorContains(t, long(garbage), "cannot decode a raft message")
	require.ErrorContains(t, long(misaddressed), "addressed to another member (ab)")
}
