package peer

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"
)

// recordedStream is a stream that receives a fixed list of messages.
type recordedStream struct {
	stream
	messages [][]byte
}

func (s *recordedStream) RecvMsg(m any) error {
	if len(s.messages) == 0 {
		return io.EOF
	}
	if m, ok := m.(*message); ok {
		*m = *outgoing(s.messages[0])
	}
	s.messages = s.messages[1:]
	return nil
}

func TestSnapshotChunkIsBounded(t *testing.T) {
	part := []byte{snapshotPart, 'a', 'b'}
	last := []byte{snapshotChunk, 'c'}
	st := &recordedStream{messages: [][]byte{part, part, last, part, part, part, part, last}}
	in := snapshotReceiver{stream: st, maxPartsBytes: 4}

	chunk, err := in.next()
	require.NoError(t, err)
	require.Equal(t, "ababc", string(chunk))

	_, err = in.next()
	require.ErrorIs(t, err, ErrProtocol)
	require.Len(t, st.messages, 2, "the receiver stops at the first part that exceeds the limit")
}
