package dial_test

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/gateway/dial"
)

// refusing starts a server that answers every call with err, and returns its address.
func refusing(t *testing.T, err error) string {
	t.Helper()
	l, failed := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, failed)
	s := grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error { return err }))
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return l.Addr().String()
}

func TestLearnerIsTheLastResort(t *testing.T) {
	learner, voter := refusing(t, rpctypes.ErrGRPCNotSupportedForLearner), refusing(t, rpctypes.ErrGRPCAuthNotEnabled)
	for _, user := range []string{"", "root"} {
		for _, endpoints := range [][]string{{learner, voter}, {learner}} {
			cfg := dial.Config{Endpoints: endpoints, User: user, DialTimeout: time.Minute}
			conn, err := dial.First(t.Context(), cfg, func(context.Context, *grpc.ClientConn) error { return nil })
			require.NoError(t, err)
			require.Equal(t, "passthrough:///"+endpoints[len(endpoints)-1], conn.Target())
			require.NoError(t, conn.Close())
		}
	}
}
