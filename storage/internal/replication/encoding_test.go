package replication

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

func appendOf(sizes ...int) *raftpb.Message {
	msg := &raftpb.Message{
		Type: raftpb.MsgApp.Enum(), To: new(uint64(2)), Term: new(uint64(3)), Index: new(uint64(0)), Commit: new(uint64(5)), Context: []byte("c"),
	}
	for i, size := range sizes {
		msg.Entries = append(msg.Entries, &raftpb.Entry{
			Term: new(uint64(3)), Index: new(uint64(i + 1)), Type: raftpb.EntryNormal.Enum(), Data: bytes.Repeat([]byte("d"), size),
		})
	}
	return msg
}

func TestLargeEntryIsNotCopied(t *testing.T) {
	msg := appendOf(minSharedBytes)
	prefix, data := encodeInParts(msg)
	require.Same(t, &msg.Entries[0].Data[0], &data[0])
	require.True(t, proto.Equal(appendOf(minSharedBytes), msg))
	payload := slices.Concat(prefix, data)

	generic := new(raftpb.Message)
	require.NoError(t, proto.Unmarshal(payload, generic))
	require.True(t, proto.Equal(msg, generic))

	got, err := Decode(payload)
	require.NoError(t, err)
	require.True(t, proto.Equal(msg, got))
	require.Same(t, &payload[len(prefix)], &got.Entries[0].Data[0])

	_, data = encodeInParts(appendOf(minSharedBytes, 1))
	require.Nil(t, data)
}

// FuzzDecode compares Decode with protobuf. The input surrounds a large message.
func FuzzDecode(f *testing.F) {
	short, err := proto.Marshal(appendOf(1, 2))
	require.NoError(f, err)
	for _, b := range [][]byte{nil, short, short[:len(short)-1]} {
		f.Add(b, []byte{})
		f.Add([]byte{}, b)
	}
	large := slices.Concat(encodeInParts(appendOf(minSharedBytes)))
	f.Fuzz(func(t *testing.T, before, after []byte) {
		payload := slices.Concat(before, large, after)
		want := new(raftpb.Message)
		wantErr := proto.Unmarshal(payload, want)
		got, err := Decode(payload)
		require.Equal(t, wantErr == nil, err == nil)
		require.True(t, err != nil || proto.Equal(want, got))
	})
}
