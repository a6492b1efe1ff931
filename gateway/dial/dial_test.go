package dial_test

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pebbledash/pebbledash/gateway/dial"
)

// serveAuthError starts a server that refuses the calls of the Auth service with err, and returns its address.
func serveAuthError(t *testing.T, err error) string {
	t.Helper()
	return serve(t, err, new(emptypb.Empty))
}

// serve starts a server, and returns its address. Calls of the Auth service fail with err. All others get the reply.
func serve(t *testing.T, err error, reply any) string {
	t.Helper()
	l, failed := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, failed)
	s := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(stream); strings.Contains(method, ".Auth/") {
			return err
		}
		return stream.SendMsg(reply)
	}))
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

func TestLearnerIsTheLastResort(t *testing.T) {
	learner := serveAuthError(t, rpctypes.ErrGRPCNotSupportedForLearner)
	voter := serveAuthError(t, rpctypes.ErrGRPCAuthNotEnabled)
	noQuorum := serveAuthError(t, rpctypes.ErrGRPCNoLeader)
	for _, c := range []struct {
		cfg  dial.Config
		want string
	}{
		{dial.Config{Endpoints: []string{learner, voter}}, voter},
		{dial.Config{Endpoints: []string{learner, voter}, User: "root"}, voter},
		{dial.Config{Endpoints: []string{learner, noQuorum}, AllowNoQuorum: true}, noQuorum},
		{dial.Config{Endpoints: []string{noQuorum, learner}, User: "root"}, learner},
	} {
		c.cfg.DialTimeout = time.Minute
		conn, err := dial.First(t.Context(), c.cfg, func(context.Context, *grpc.ClientConn) error { return nil })
		require.NoError(t, err)
		require.Equal(t, "passthrough:///"+c.want, conn.Target(), "%+v", c.cfg)
		require.NoError(t, conn.Close())
	}

	// A learner refuses logins, but it serves the stream of a full backup.
	cfg := dial.Config{Endpoints: []string{learner}, User: "root", DialTimeout: time.Minute}
	conn, err := dial.First(t.Context(), cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
		stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/test.Backup/Create")
		if err != nil {
			return err
		}
		return stream.RecvMsg(new(emptypb.Empty))
	})
	require.NoError(t, err)
	require.NoError(t, conn.Close())

	cfg = dial.Config{Endpoints: []string{noQuorum, learner}, DialTimeout: time.Minute}
	_, err = dial.First(t.Context(), cfg, func(context.Context, *grpc.ClientConn) error { return io.ErrShortWrite })
	require.ErrorIs(t, err, io.ErrShortWrite, "the learner's refusal to log in must not hide the real error")
	require.ErrorIs(t, err, rpctypes.ErrGRPCNoLeader, "the learner's error must not hide the voter's")
}

// The client must accept responses above gRPC's default size limit, because a single stored value can exceed that
// limit.
func TestLargeResponse(t *testing.T) {
	addr := serve(t, rpctypes.ErrGRPCAuthNotEnabled, wrapperspb.Bytes(make([]byte, 20<<20)))
	cfg := dial.Config{Endpoints: []string{addr}, DialTimeout: time.Minute}
	conn, err := dial.First(t.Context(), cfg, func(ctx context.Context, conn *grpc.ClientConn) error {
		return conn.Invoke(ctx, "/test.Large/Get", new(emptypb.Empty), new(wrapperspb.BytesValue))
	})
	require.NoError(t, err)
	require.NoError(t, conn.Close())
}

// etcdctl accepts these forms of a URL too.
func TestURLForms(t *testing.T) {
	addr := serveAuthError(t, rpctypes.ErrGRPCAuthNotEnabled)
	for _, endpoint := range []string{"http://" + addr + "/", "HTTP://" + addr} {
		cfg := dial.Config{Endpoints: []string{endpoint}, DialTimeout: time.Minute}
		conn, err := dial.First(t.Context(), cfg, func(context.Context, *grpc.ClientConn) error { return nil })
		require.NoError(t, err)
		require.NoError(t, conn.Close())
	}
}
