package transport

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// sendParts is an interceptor that sends the answer as a LongMessage if possible.
func sendParts(ctx context.Context, r any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	answer, err := handle(ctx, r)
	if err != nil || !CanSendLong(ctx) {
		return answer, err
	}
	b, err := proto.Marshal(answer.(proto.Message))
	if err != nil {
		return nil, err
	}
	long, err := SendLong(ctx, len(b))
	for err == nil && len(b) > 0 {
		n := min(len(b), 1+rand.IntN(100<<10))
		if err = long.Send(mem.SliceBuffer(b[:n])); err == nil && rand.IntN(2) == 0 {
			long.Wait()
		}
		b = b[n:]
	}
	return nil, err
}

// plainCredentials hides a connection's socket behind a wrapper, so the server cannot use the socket directly. It does
// not encrypt.
type plainCredentials struct {
	credentials.TransportCredentials
}

func (plainCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return struct{ net.Conn }{raw}, nil, nil
}

// TestLongMessage checks that an answer sent as a LongMessage arrives intact, with and without direct access to the
// socket.
func TestLongMessage(t *testing.T) {
	for name, cfg := range map[string]Config{"socket": {Unary: sendParts}, "copies": {Unary: sendParts, Credentials: plainCredentials{}}} {
		t.Run(name, func(t *testing.T) {
			_, _, address := serve(t, cfg)
			c := dial(t, address)
			var wg sync.WaitGroup
			for range 8 {
				wg.Go(func() { callAll(t, c) })
			}
			wg.Wait()
		})
	}
}

// TestLongMessageFails checks that an incomplete LongMessage fails its call, and that the connection stays usable.
func TestLongMessageFails(t *testing.T) {
	said := 0
	sent := 0
	fault := error(nil)
	_, _, address := serve(t, Config{Unary: func(ctx context.Context, _ any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
		long, err := SendLong(ctx, said)
		if err == nil {
			err = long.Send(mem.SliceBuffer(make([]byte, sent)))
		}
		return nil, errors.Join(err, fault)
	}})
	c := dial(t, address)
	for _, test := range []struct {
		said, sent int
		fault      error
		code       codes.Code
	}{
		{0, 0, nil, codes.OK},
		{100, 99, nil, codes.Internal},
		{100, 101, nil, codes.Internal},
		{1 << 20, 1 << 19, errors.New("there is no more"), codes.Internal},
		{1 << 20, 1 << 19, status.Error(codes.Unavailable, "there is no more now"), codes.Unavailable},
		{1 << 20, 1 << 19, status.Error(codes.DeadlineExceeded, "the client is too slow"), codes.Canceled},
		{1 << 20, 1 << 19, status.Error(codes.ResourceExhausted, "there is too much"), codes.ResourceExhausted},
		{1 << 32, 0, nil, codes.ResourceExhausted},
		{0, 0, nil, codes.OK},
	} {
		said = test.said
		sent = test.sent
		fault = test.fault
		_, err := call(t.Context(), c, nil)
		require.Equal(t, test.code, status.Code(err), "%+v: %v", test, err)
	}
}

// TestSendDoesNotWaitForTheClient sends a few bytes to a client that has stopped reading. Send must return without
// blocking, because the handler may hold resources that other clients need.
func TestSendDoesNotWaitForTheClient(t *testing.T) {
	sent := make(chan error, 1)
	srv, _ := run(t, Config{Unary: func(ctx context.Context, _ any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
		awaitWritten(t, longCall(ctx).conn) // Test Send on an idle connection.
		long, err := SendLong(ctx, 100)
		if err == nil {
			err = long.Send(mem.SliceBuffer(make([]byte, 100)))
		}
		sent <- err
		return nil, err
	}})
	r := dialRaw(t, srv, true)
	frames, _ := r.call("")
	_, err := r.write(frames)
	require.NoError(t, err)
	require.NoError(t, <-sent)
}
