package raw

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// Watch opens a new stream with one watch, and returns once the watch is created.
func Watch(ctx context.Context, conn *grpc.ClientConn, r *pb.WatchCreateRequest) (grpc.ClientStream, error) {
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true},
		pb.Watch_Watch_FullMethodName, Option())
	if err != nil {
		return nil, err
	}
	if err := AddWatch(stream, r); err != nil {
		return nil, err
	}
	return stream, nil
}

// AddWatch adds a watch to a stream, and returns once the watch is created.
//
// REQUIRES: no other response arrives on the stream meanwhile.
func AddWatch(stream grpc.ClientStream, r *pb.WatchCreateRequest) error {
	if err := stream.SendMsg(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}); err != nil {
		return err
	}
	var created pb.WatchResponse
	if err := stream.RecvMsg(&created); err != nil {
		return err
	}
	if !created.Created || created.Canceled {
		return fmt.Errorf("the watch of %s was refused: %s", r.Key, created.CancelReason)
	}
	return nil
}
