package fanout

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/pebbledash/pebbledash/pkg/testing/ports"
)

// scriptedServer answers the first requests of a watch stream, one response each, and then ends the stream.
type scriptedServer struct {
	pb.UnimplementedWatchServer
	responses []*pb.WatchResponse
}

func (s *scriptedServer) Watch(stream pb.Watch_WatchServer) error {
	for _, r := range s.responses {
		if _, err := stream.Recv(); err != nil {
			return err
		}
		if err := stream.Send(r); err != nil {
			return err
		}
	}
	return nil
}

// serve starts a scriptedServer, and returns a connection to it.
func serve(t *testing.T, responses ...*pb.WatchResponse) *grpc.ClientConn {
	t.Helper()
	listener, err := ports.Listen()
	require.NoError(t, err)
	server := grpc.NewServer()
	pb.RegisterWatchServer(server, &scriptedServer{responses: responses})
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	conn, err := dial(listener.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func TestRefusedWatch(t *testing.T) {
	conn := serve(t, &pb.WatchResponse{Created: true}, &pb.WatchResponse{Created: true, Canceled: true, CancelReason: "too many"})
	_, err := watch(t.Context(), conn, 2)
	require.ErrorContains(t, err, "was refused: too many")
}

func TestCanceledWatch(t *testing.T) {
	conn := serve(t, &pb.WatchResponse{Created: true}, &pb.WatchResponse{Canceled: true})
	stream, err := watch(t.Context(), conn, 1)
	require.NoError(t, err)
	require.NoError(t, stream.SendMsg(&pb.WatchRequest{})) // Trigger the second response.
	r := &run{sampleInterval: 1}
	require.ErrorContains(t, r.follow(stream), "the server canceled a watch")
}
