package loopback

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/pebbledash/pebbledash/gateway/internal/grpccodec"
)

const maxMessageBytes = 100

// fakeServer calls the hooks that a test sets.
type fakeServer struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	onPut   func(context.Context) error
	onWatch func(pb.Watch_WatchServer) error
}

func (s *fakeServer) Put(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) {
	return new(pb.PutResponse), s.onPut(ctx)
}

func (s *fakeServer) Watch(stream pb.Watch_WatchServer) error { return s.onWatch(stream) }

func newLoopback(s *fakeServer) *Loopback {
	l := New(Config{
		Tap: func(ctx context.Context, _ *tap.Info) (context.Context, error) { return ctx, nil },
		Unary: func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
			return handler(ctx, req)
		},
		Stream: func(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
			return handler(srv, ss)
		},
		Codec: new(grpccodec.Codec), MaxMessageBytes: maxMessageBytes,
	})
	pb.RegisterKVServer(l, s)
	pb.RegisterWatchServer(l, s)
	return l
}

func TestCancelledStreamHasNoRegularEnd(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	l := newLoopback(&fakeServer{onWatch: func(pb.Watch_WatchServer) error {
		cancel()
		return nil
	}})
	stream, err := l.Untrusted().NewStream(ctx, nil, pb.Watch_Watch_FullMethodName)
	require.NoError(t, err)
	<-stream.(*clientStream).ended
	// Both the end and the cancellation are ready, and a select picks one at random.
	for range 64 {
		require.Equal(t, codes.Canceled, status.Code(stream.RecvMsg(new(pb.WatchResponse))))
	}
}

func TestOnlyTrustedCallsHaveTheCallersIdentity(t *testing.T) {
	type privateKey struct{}
	var seen string
	l := newLoopback(&fakeServer{onPut: func(ctx context.Context) error {
		require.True(t, Serves(ctx))
		require.Nil(t, ctx.Value(privateKey{}))
		require.Empty(t, metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey))
		p, _ := peer.FromContext(ctx)
		seen = p.Addr.String() + " " + strings.Join(metadata.ValueFromIncomingContext(ctx, "token"), "")
		return nil
	}})
	callerOf := func(ctx context.Context, conn Conn) string {
		_, err := pb.NewKVClient(conn).Put(ctx, new(pb.PutRequest))
		require.NoError(t, err)
		return seen
	}
	ctx := peer.NewContext(context.WithValue(t.Context(), privateKey{}, 1), &peer.Peer{Addr: &net.IPAddr{IP: net.ParseIP("192.0.2.1")}})
	ctx = metadata.NewIncomingContext(ctx, metadata.Pairs("token", "secret", rpctypes.MetadataRequireLeaderKey, "true"))
	require.Equal(t, "192.0.2.1 secret", callerOf(ctx, l.Trusted()))
	require.Equal(t, " ", callerOf(ctx, l.Untrusted()))
	require.Equal(t, "192.0.2.4 ", callerOf(FromAddress(ctx, "192.0.2.4:1"), l.Trusted()))
	ctx = metadata.AppendToOutgoingContext(ctx, forwardedFor, "192.0.2.2, 192.0.2.3", "token", "own")
	require.Equal(t, "192.0.2.3 own", callerOf(ctx, l.Untrusted()))
}

func TestErrorsAreThoseOfGRPC(t *testing.T) {
	s := new(fakeServer)
	l := newLoopback(s)
	put := func(valueBytes int) error {
		_, err := pb.NewKVClient(l.Trusted()).Put(t.Context(), &pb.PutRequest{Value: make([]byte, valueBytes)})
		return err
	}
	for err, want := range map[error]codes.Code{
		errors.New("plain"): codes.Unknown, context.DeadlineExceeded: codes.DeadlineExceeded, rpctypes.ErrGRPCNoLeader: codes.Unavailable,
	} {
		s.onPut = func(context.Context) error { return err }
		st, ok := status.FromError(put(0))
		require.True(t, ok)
		require.Equal(t, want, st.Code())
	}
	require.ErrorContains(t, put(maxMessageBytes), "grpc: received message larger than max (102 vs. 100)")
	l.Close()
	require.ErrorIs(t, put(0), rpctypes.ErrGRPCStopped)
}

// The caller may send more requests than fit into the queue, and gets each response in order.
func TestStream(t *testing.T) {
	const requests = 2 * maxQueuedBytes / requestBytes
	l := newLoopback(&fakeServer{onWatch: func(stream pb.Watch_WatchServer) error {
		for {
			r, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				return nil
			}
			if err == nil {
				err = stream.Send(&pb.WatchResponse{WatchId: r.GetCancelRequest().WatchId})
			}
			if err != nil {
				return err
			}
		}
	}})
	stream, err := pb.NewWatchClient(l.Trusted()).Watch(t.Context())
	require.NoError(t, err)
	go func() {
		for id := range int64(requests) {
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{WatchId: id}}})
		}
		_ = stream.CloseSend()
	}()
	header, err := stream.Header()
	require.NoError(t, err)
	require.Equal(t, responseHeader(), header)
	for id := range int64(requests) {
		r, err := stream.Recv()
		require.NoError(t, err)
		require.Equal(t, id, r.WatchId)
	}
	_, err = stream.Recv()
	require.ErrorIs(t, err, io.EOF)
	require.ErrorIs(t, stream.Send(new(pb.WatchRequest)), io.EOF)
}

func TestHandlerEndsWithItsCaller(t *testing.T) {
	ended := make(chan error, 2)
	l := newLoopback(&fakeServer{onWatch: func(stream pb.Watch_WatchServer) error {
		go func() { ended <- stream.Send(new(pb.WatchResponse)) }()
		_, err := stream.Recv()
		ended <- err
		return err
	}})
	ctx, cancel := context.WithCancel(t.Context())
	_, err := pb.NewWatchClient(l.Trusted()).Watch(ctx)
	require.NoError(t, err)
	cancel()
	require.Equal(t, codes.Canceled, status.Code(<-ended))
	require.Equal(t, codes.Canceled, status.Code(<-ended))
}

func TestFollow(t *testing.T) {
	s := new(fakeServer)
	l := newLoopback(s)
	follow := func(onResponse func(*pb.WatchResponse) error) error {
		return Follow(t.Context(), l.Trusted(), pb.Watch_Watch_FullMethodName, new(pb.WatchRequest), onResponse)
	}
	s.onWatch = func(stream pb.Watch_WatchServer) (err error) {
		for err == nil {
			err = stream.Send(new(pb.WatchResponse))
		}
		return err
	}
	calls := 0
	require.ErrorIs(t, follow(func(*pb.WatchResponse) error {
		calls++
		return io.ErrClosedPipe
	}), io.ErrClosedPipe)
	require.Equal(t, 1, calls)

	// The handler gives up on a callback that blocks.
	blocked := make(chan struct{})
	s.onWatch = func(stream pb.Watch_WatchServer) error {
		go func() { _ = stream.Send(new(pb.WatchResponse)) }()
		<-blocked
		return io.ErrNoProgress
	}
	require.ErrorIs(t, follow(func(*pb.WatchResponse) error {
		close(blocked)
		<-t.Context().Done()
		return nil
	}), ErrAbandoned)
}
