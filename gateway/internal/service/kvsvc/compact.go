package kvsvc

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Compact compacts the store at r.Revision. If r.Physical is set, it also waits until the old versions are deleted. The
// server sets no timeout on this wait.
func (s *Server) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	by, err := s.Users.Identify(ctx)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	res, err := s.writer.doAs(ctx, by, &evaluate.Compact{Revision: r.Revision}, func(_ context.Context, by users.Caller) error {
		return users.Admin(by)
	})
	// A physical compaction waits until the old versions are deleted. As in etcd, it also waits after the error
	// "already compacted", because the client may be retrying a compaction that has not finished.
	if r.Physical && (err == nil || errors.Is(err, rpctypes.ErrGRPCCompacted)) {
		if err := s.store.CompactWait(ctx, r.Revision); err != nil {
			return nil, rpcerr.ToGRPC(err)
		}
	}
	if err != nil {
		return nil, err
	}
	return &pb.CompactionResponse{Header: s.Header(res.Revision)}, nil
}
