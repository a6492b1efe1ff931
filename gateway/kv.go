package gateway

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/gateway/internal/service/watchsvc"
	"github.com/pebbledash/pebbledash/pkg/bufferpool"
)

// kvServer serves etcd's KV service.
type kvServer struct {
	*serviceBase
	pb.UnsafeKVServer
	writer          *writer
	admitter        *admitter
	resourceWatches *watchsvc.ResourceWatches
	buffers         *bufferpool.Pool
}

// Put writes one key. [Server.serveBatch] serves an ordinary put or transaction instead.
func (s *kvServer) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	return typed[*pb.PutResponse](s.writer.write(ctx, r))
}

// DeleteRange deletes keys, all at one revision. If there is nothing to delete, the revision does not
// change.
func (s *kvServer) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	return typed[*pb.DeleteRangeResponse](s.writer.write(ctx, r))
}

func typed[R any](resp any, err error) (R, error) {
	r, _ := resp.(R)
	return r, err
}
