package migrate

import (
	"context"
	"net"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

func testConfig() Config {
	return Config{Clock: clock.Real{}, Report: func(Progress) {}, session: newSession(command{})}
}

// hungMember accepts a request for a snapshot, and sends nothing.
type hungMember struct {
	pb.MaintenanceClient
	grpc.ClientStream
	done <-chan struct{}
}

func (h hungMember) Snapshot(ctx context.Context, _ *pb.SnapshotRequest, _ ...grpc.CallOption) (pb.Maintenance_SnapshotClient, error) {
	return hungMember{done: ctx.Done()}, nil
}

func (hungMember) Status(context.Context, *pb.StatusRequest, ...grpc.CallOption) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{}, nil
}

func (h hungMember) Recv() (*pb.SnapshotResponse, error) {
	<-h.done
	return nil, context.Canceled
}

// Calls to a member whose disk hangs fail with a transient error, so that the next member is tried.
func TestHungMember(t *testing.T) {
	path := filepath.Join(t.TempDir(), "snapshot")
	synctest.Test(t, func(t *testing.T) {
		hang := func(ctx context.Context, _ string, _, _ any, _ *grpc.ClientConn, _ ...grpc.CallOption) error {
			<-ctx.Done()
			return status.FromContextError(ctx.Err()).Err()
		}
		for method, limit := range map[string]time.Duration{pb.KV_Range_FullMethodName: responseTimeout, pb.Maintenance_HashKV_FullMethodName: scanTimeout} {
			began := clock.Real{}.Now()
			require.True(t, isTransient(retryOnTimeout(t.Context(), method, nil, nil, nil, hang)))
			require.Equal(t, limit, time.Since(began))
		}
		m := migration{cfg: testConfig(), src: &cluster{maintenance: hungMember{}}}
		require.True(t, isTransient(m.fetch(t.Context(), path, nil)))
	})
}

// A migration must quickly give up on a silent host if there are untried hosts left.
func TestConnectTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		e := Endpoint{URLs: []string{"http://127.0.0.1:1", "http://127.0.0.1:2"}}
		const grpcDefault = 20 * time.Second
		for attempt, limit := range []time.Duration{connectTimeout, grpcDefault, grpcDefault} {
			began := clock.Real{}.Now()
			c, err := connect(t.Context(), e, attempt, hang)
			require.NoError(t, err)
			_, err = c.head(t.Context())
			c.close()
			require.True(t, isTransient(err), "%v", err)
			require.Equal(t, limit, time.Since(began))
		}
	})
}

type runningMigration struct {
	migrationpb.UnimplementedMigrationServer
}

func (runningMigration) Status(context.Context, *migrationpb.StatusRequest) (*migrationpb.StatusResponse, error) {
	return &migrationpb.StatusResponse{On: true}, nil
}

func TestStatusSkipsStoppedMember(t *testing.T) {
	addresses, err := ports.Free(2)
	require.NoError(t, err)
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", addresses[1])
	require.NoError(t, err)
	s := grpc.NewServer()
	migrationpb.RegisterMigrationServer(s, runningMigration{})
	go func() { _ = s.Serve(l) }()
	defer s.Stop()
	st, err := Status(t.Context(), Endpoint{URLs: []string{"http://" + addresses[0], "http://" + addresses[1]}})
	require.NoError(t, err)
	require.True(t, st.On)
}

// serve runs s until the test ends, and returns its URL.
func serve(t *testing.T, s *grpc.Server) string {
	t.Helper()
	l, err := ports.Listen()
	require.NoError(t, err)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return "http://" + l.Addr().String()
}

// A learner refuses the calls of a migration, so the next member must be tried.
func TestLearnerIsSkipped(t *testing.T) {
	learner := serve(t, grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return rpctypes.ErrGRPCNotSupportedForLearner
	})))
	s := grpc.NewServer()
	migrationpb.RegisterMigrationServer(s, runningMigration{})
	voter := serve(t, s)

	t.Run("status", func(t *testing.T) {
		st, err := Status(t.Context(), Endpoint{URLs: []string{learner, voter}})
		require.NoError(t, err)
		require.True(t, st.On)
	})
	t.Run("run", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var retried error
		onRetry := func(err error) {
			retried = err
			cancel()
		}
		from := Endpoint{URLs: []string{learner, voter}}
		to := Endpoint{URLs: []string{voter}}
		require.Error(t, Run(ctx, Config{From: from, To: to, Clock: clock.Real{}, OnRetry: onRetry}))
		require.ErrorIs(t, retried, rpctypes.ErrGRPCNotSupportedForLearner)
	})
	t.Run("only learners", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		onRetry := func(error) {
			t.Error("there is no other member to try")
			cancel()
		}
		only := Endpoint{URLs: []string{learner}}
		err := Run(ctx, Config{From: only, To: only, Clock: clock.Real{}, OnRetry: onRetry})
		require.ErrorIs(t, err, rpctypes.ErrGRPCNotSupportedForLearner)
	})
	t.Run("login", func(t *testing.T) {
		_, err := connect(t.Context(), Endpoint{URLs: []string{learner}, User: "root"}, 0)
		require.ErrorIs(t, err, rpctypes.ErrGRPCNotSupportedForLearner, "the refusal does not mean that authentication is off")
	})
}

// The attempts must cover every pair of source and destination URLs, in case each cluster has just one reachable
// member.
func TestEveryPairOfURLsIsTried(t *testing.T) {
	for sources := 1; sources <= 7; sources++ {
		for destinations := 1; destinations <= 7; destinations++ {
			tried := map[[2]int]bool{}
			for n := range sources * destinations {
				tried[[2]int{n % sources, destinationOf(n, sources) % destinations}] = true
			}
			require.Len(t, tried, sources*destinations)
		}
	}
}

func TestConnectWithIPv6Zone(t *testing.T) {
	refuse := grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		return nil, &net.AddrError{Err: "dialed", Addr: address}
	})
	c, err := connect(t.Context(), Endpoint{URLs: []string{"http://[::1%25lo]:1"}}, 0, refuse)
	require.NoError(t, err)
	defer c.close()
	_, err = c.head(t.Context())
	require.ErrorContains(t, err, "[::1%lo]:1: dialed")
}
