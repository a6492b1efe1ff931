package snapshot

import (
	"errors"
	"io"
	"math"
	"net"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

// relay starts a gRPC proxy for the member at url, and returns the proxy's URL.
//
// The proxy calls allowFn before it forwards each client message. If allowFn returns false, the proxy drops that
// message and the rest of the client's stream.
func relay(t *testing.T, url string, allowFn func(method string, size int) bool) string {
	t.Helper()
	return relayBothWays(t, url, allowFn, func(string, []byte) bool { return true })
}

// relayBothWays is like relay, but also drops each response for which passFn returns false.
func relayBothWays(t *testing.T, url string, allowFn func(method string, size int) bool, passFn func(method string, response []byte) bool) string {
	t.Helper()
	conn, err := grpc.NewClient(strings.TrimPrefix(url, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	require.NoError(t, err)
	s := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, in grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(in)
		out, err := conn.NewStream(in.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
		if err != nil {
			return err
		}
		go func() {
			var m emptypb.Empty // Empty preserves all fields as unknown fields, so it can relay any message.
			for in.RecvMsg(&m) == nil {
				if !allowFn(path.Base(method), proto.Size(&m)) || out.SendMsg(&m) != nil {
					return
				}
			}
			_ = out.CloseSend()
		}()
		for err == nil {
			var m emptypb.Empty
			if err = out.RecvMsg(&m); err == nil && passFn(path.Base(method), m.ProtoReflect().GetUnknown()) {
				err = in.SendMsg(&m)
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	}))
	own := newMemberURLs(t, 1)[0].client
	l, err := net.Listen("tcp", strings.TrimPrefix(own, "http://"))
	require.NoError(t, err)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(func() {
		s.Stop()
		_ = conn.Close()
	})
	return own
}
