package peer

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
)

// helloStream delivers a hello, and then ends.
type helloStream struct {
	hello     *message
	onWelcome func()
}

func (*helloStream) Context() context.Context { return context.Background() }

func (s *helloStream) SendMsg(any) error {
	s.onWelcome()
	return nil
}

func (s *helloStream) RecvMsg(m any) error {
	if s.hello == nil {
		return io.EOF
	}
	m.(*message).buffers, s.hello = s.hello.buffers, nil
	return nil
}

// A member that is removed at the end of its greeting must not come back as an unknown peer.
func TestPeerRemovedDuringHandshake(t *testing.T) {
	tr := New(Config{ClusterID: 1, MemberID: 2, Handler: blockingHandler{}})
	defer tr.Close()
	tr.SetPeer(3, nil)
	tr.SetPeer(7, nil)
	st := &helloStream{
		hello:     outgoing(hello{version, oldestVersion, 1, 7, 2, ""}.encode()),
		onWelcome: func() { tr.RemovePeer(7) },
	}
	raw, _ := net.Pipe()
	require.ErrorIs(t, tr.serveTalk(st, raw), io.EOF)
	if tr.peer(7) != nil {
		t.Fatal("the removed member is a peer again")
	}
}
