//go:build linux

package main

import (
	"context"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// silentWatches answers puts and creates watches, but sends no events.
type silentWatches struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
}

func (*silentWatches) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	return &pb.PutResponse{}, nil
}

func (*silentWatches) Watch(stream pb.Watch_WatchServer) error {
	err := stream.Send(&pb.WatchResponse{Created: true})
	<-stream.Context().Done()
	return err
}

// A watch that stalls until the end of the measurement has a gap too.
func TestBystanderCountsOpenGap(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	pb.RegisterKVServer(server, &silentWatches{})
	pb.RegisterWatchServer(server, &silentWatches{})
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()

	b, err := startBystander(t.Context(), listener.Addr().String())
	require.NoError(t, err)
	_, gap, err := b.end()
	require.NoError(t, err)
	require.NotZero(t, gap)
}
