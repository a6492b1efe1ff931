package transport

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestReceiverEndsWithHandler checks that a pending receive fails when the handler returns, even if the client sends
// nothing more.
func TestReceiverEndsWithHandler(t *testing.T) {
	left := make(chan error, 1)
	desc := grpc.ServiceDesc{ServiceName: "test.Left", HandlerType: (*any)(nil), Streams: []grpc.StreamDesc{{
		StreamName: "Stream", ServerStreams: true, ClientStreams: true,
		Handler: func(_ any, s grpc.ServerStream) error {
			go func() { left <- s.RecvMsg(new(wrapperspb.BytesValue)) }()
			return nil
		},
	}}}
	srv := New(Config{})
	srv.RegisterService(&desc, nil)
	l := listen(t)
	serveOn(t, srv, l)
	s, err := dial(t, l.Addr().String()).NewStream(t.Context(), &desc.Streams[0], "/test.Left/Stream")
	require.NoError(t, err)
	require.Error(t, s.RecvMsg(new(wrapperspb.BytesValue)))
	select {
	case err := <-left:
		require.Error(t, err)
	case <-clock.Real{}.After(testTimeout):
		t.Fatal("RecvMsg did not return after the handler returned")
	}
}

// TestResetOfUnopenedStream checks that resetting a stream that was never opened harms no other call. gRPC's C core
// sends such a reset when a call is canceled before it is sent.
func TestResetOfUnopenedStream(t *testing.T) {
	srv, e := run(t, Config{})
	r := dialRaw(t, srv, true)
	waits, _ := r.call(askWait)
	_, err := r.write(waits)
	require.NoError(t, err)
	<-e.entered
	var resets []byte
	for i := range uint32(2 * maxIdleFrames) {
		resets = appendReset(resets, r.stream+2+2*i, codeCancel)
	}
	_, err = r.write(resets)
	require.NoError(t, err)
	// The reset streams were never opened, so lower stream IDs remain usable.
	require.True(t, r.tryCall(t))
	require.Empty(t, e.waitEnded, "the waiting call was ended")
}
