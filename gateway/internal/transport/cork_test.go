package transport

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
)

// corkedStreams opens n streams on one connection. It returns the server's ends, so that the test can send on
// them.
func corkedStreams(t *testing.T, n int, patience time.Duration) (*windowClient, []*serverStream) {
	t.Helper()
	opened := make(chan *serverStream, n)
	cfg := zeroAnswerConfig(func() {})
	cfg.Stream = func(_ any, s grpc.ServerStream, _ *grpc.StreamServerInfo, _ grpc.StreamHandler) error {
		opened <- s.(*serverStream)
		<-s.Context().Done()
		return nil
	}
	w := newWindowClient(t, cfg)
	w.conn.server.maxCorkDelay = patience
	w.startCalls(n, askStream, 0)
	streams := make([]*serverStream, n)
	for i := range streams {
		streams[i] = <-opened
		streams[i].UseCorks()
		streams[i].Cork()
	}
	return w, streams
}

func (w *windowClient) awaitBytes(s *serverStream) {
	w.t.Helper()
	w.waitFor("no message arrived", func() bool { return w.stateOf(s.call.id).bytes > 0 })
}

// TestCorksMakeOneWrite checks that nothing is written until the last stream is uncorked, and that
// everything is written then.
func TestCorksMakeOneWrite(t *testing.T) {
	srv := New(zeroAnswerConfig(func() {}))
	socket := &scriptedConn{}
	srv.maxCorkDelay = time.Hour
	c := srv.newConn(socket, nil)
	var streams []*serverStream
	for id := range uint32(50) {
		s := &serverStream{call: &Call{conn: c, id: id, sendWindow: defaultWindow, headerSent: true, running: true}}
		s.UseCorks()
		s.Cork()
		streams = append(streams, s)
	}
	for _, s := range streams {
		require.NoError(t, s.SendMsg(zeroAnswer{size: 100}))
		require.Zero(t, socket.out.Len())
		s.Uncork()
	}
	frame := len(data(1, 0, make([]byte, messagePrefix+100)))
	require.Equal(t, 50*frame, socket.out.Len())
	require.NoError(t, streams[0].SendMsg(zeroAnswer{size: 100}))
	require.Equal(t, 51*frame, socket.out.Len(), "a message was held back although no stream is corked")
}

// TestCorkIsReleasedWithoutUncork calls Cork on a stream, which delays the messages of other streams. The stream never
// calls Uncork, but those messages must eventually be sent.
func TestCorkIsReleasedWithoutUncork(t *testing.T) {
	for name, c := range map[string]struct {
		patience time.Duration
		end      func(*windowClient, *serverStream)
	}{
		"silent":   {maxCorkDelay, func(*windowClient, *serverStream) {}},
		"canceled": {time.Hour, func(w *windowClient, s *serverStream) { w.cancel(s.call.id) }},
		"unread":   {time.Hour, func(_ *windowClient, s *serverStream) { _ = s.SendMsg(zeroAnswer{size: mib}) }},
	} {
		t.Run(name, func(t *testing.T) {
			w, streams := corkedStreams(t, 2, c.patience)
			c.end(w, streams[0])
			streams[0].Cork()
			require.NoError(t, streams[1].SendMsg(zeroAnswer{size: 100}))
			streams[1].Uncork()
			w.awaitBytes(streams[1])
		})
	}
}
