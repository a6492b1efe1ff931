package transport

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// echo is the test service. It echoes a request, or follows the instruction in it.
type echo struct {
	entered   chan struct{} // signaled when a call starts to wait
	waitEnded chan error    // receives the reason why the wait ended
}

type echoServer interface{ isEcho() }

func (*echo) isEcho() {}

// A request to Unary may carry one of these instructions.
const (
	askFail   = "fail"
	askDetail = "detail"
	askWait   = "wait"
	// keyEcho is a metadata key whose value the server echoes in the header and the trailer.
	keyEcho = "x-echo-bin"
)

func (e *echo) unary(ctx context.Context, r *wrapperspb.BytesValue) (*wrapperspb.BytesValue, error) {
	if p, ok := peer.FromContext(ctx); !ok || p.Addr == nil {
		return nil, errors.New("no peer")
	}
	if method, ok := grpc.Method(ctx); !ok || method != pathUnary {
		return nil, errors.New("no method")
	}
	if v := metadata.ValueFromIncomingContext(ctx, keyEcho); len(v) > 0 {
		if err := errors.Join(grpc.SetHeader(ctx, metadata.Pairs("x-header", "v", keyEcho, v[0])), grpc.SetTrailer(ctx, metadata.Pairs(keyEcho, v[0]))); err != nil {
			return nil, err
		}
	}
	switch string(r.Value) {
	case askFail:
		return nil, status.Error(codes.FailedPrecondition, "naïve\n100%")
	case askDetail:
		st, err := status.New(codes.Aborted, "see there").WithDetails(durationpb.New(7))
		return nil, errors.Join(err, st.Err())
	case askWait:
		e.entered <- struct{}{}
		<-ctx.Done()
		e.waitEnded <- ctx.Err()
		return nil, ctx.Err()
	}
	return r, nil
}

func (e *echo) stream(s grpc.ServerStream) error {
	for {
		m := new(wrapperspb.BytesValue)
		err := s.RecvMsg(m)
		if errors.Is(err, io.EOF) {
			s.SetTrailer(metadata.Pairs("x-end", "yes"))
			return nil
		}
		if err == nil {
			err = s.SendMsg(m)
		}
		if err != nil {
			return err
		}
	}
}

const (
	pathUnary  = "/test.Echo/Unary"
	pathStream = "/test.Echo/Stream"
)

var echoDesc = grpc.ServiceDesc{
	ServiceName: "test.Echo",
	HandlerType: (*echoServer)(nil),
	Methods: []grpc.MethodDesc{{MethodName: "Unary", Handler: func(srv any, ctx context.Context, dec func(any) error, around grpc.UnaryServerInterceptor) (any, error) {
		in := new(wrapperspb.BytesValue)
		if err := dec(in); err != nil {
			return nil, err
		}
		handle := func(ctx context.Context, r any) (any, error) {
			return srv.(*echo).unary(ctx, r.(*wrapperspb.BytesValue))
		}
		if around == nil {
			return handle(ctx, in)
		}
		return around(ctx, in, &grpc.UnaryServerInfo{Server: srv, FullMethod: pathUnary}, handle)
	}}},
	Streams: []grpc.StreamDesc{{StreamName: "Stream", ServerStreams: true, ClientStreams: true, Handler: func(srv any, s grpc.ServerStream) error {
		return srv.(*echo).stream(s)
	}}},
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return l
}

// acceptNotifier is a listener that calls notify before each Accept.
type acceptNotifier struct {
	net.Listener
	notify func()
}

func (l *acceptNotifier) Accept() (net.Conn, error) {
	l.notify()
	return l.Listener.Accept()
}

// serveOn serves l with srv until the test ends. It returns once Serve is running, because a test that bypasses l with
// dialRaw could otherwise end first.
func serveOn(t *testing.T, srv interface {
	Serve(l net.Listener) error
	Stop()
}, l net.Listener,
) {
	t.Helper()
	served := make(chan error, 1)
	accepting := make(chan struct{})
	notifier := &acceptNotifier{Listener: l, notify: sync.OnceFunc(func() { close(accepting) })}
	go func() { served <- srv.Serve(notifier) }()
	select {
	case <-accepting:
	case err := <-served:
		t.Fatalf("Serve returned before it accepted a connection: %v", err)
	}
	t.Cleanup(func() {
		srv.Stop()
		require.NoError(t, <-served)
	})
}

// serve runs a server with the echo service, and returns the server, the service and the address.
func serve(t *testing.T, cfg Config) (*Server, *echo, string) {
	t.Helper()
	l := listen(t)
	srv := New(cfg)
	e := &echo{entered: make(chan struct{}, 1000), waitEnded: make(chan error, 1000)}
	srv.RegisterService(&echoDesc, e)
	serveOn(t, srv, l)
	return srv, e, l.Addr().String()
}

func dial(t *testing.T, address string, options ...grpc.DialOption) *grpc.ClientConn {
	t.Helper()
	c, err := grpc.NewClient("passthrough:///"+address, append([]grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1 << 30)),
	}, options...)...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func call(ctx context.Context, c *grpc.ClientConn, value []byte, options ...grpc.CallOption) ([]byte, error) {
	got := new(wrapperspb.BytesValue)
	err := c.Invoke(ctx, pathUnary, wrapperspb.Bytes(value), got, options...)
	return got.Value, err
}

// randomSize returns a random message size: usually small, and sometimes large or close to the size of a frame
// or a window.
func randomSize() int {
	switch rand.IntN(12) {
	case 0:
		return rand.IntN(2 << 20)
	case 1:
		return minMaxFrame - 20 + rand.IntN(40)
	case 2:
		return headWindow - 20 + rand.IntN(40)
	case 3:
		return 0
	}
	return rand.IntN(3000)
}

func randomBytes(n int) []byte {
	return bytes.Repeat([]byte{byte(rand.Uint32()), byte(rand.Uint32()), 'x'}, n/3+1)[:n]
}
