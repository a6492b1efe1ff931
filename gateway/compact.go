package gateway

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pebbledash/pebbledash/gateway/users"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// Compact discards old revisions. A physical compaction returns only after they have been deleted. Only the
// client's deadline bounds that wait.
func (s *kvServer) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	by, err := s.users.Identify(ctx)
	if err != nil {
		return nil, toGRPC(err)
	}
	res, err := s.writer.doAs(ctx, by, &evaluate.Compact{Revision: r.Revision}, users.Admin)
	// Wait even if the revision is already compacted, as etcd does. The client may be retrying a request that timed
	// out.
	if r.Physical && (err == nil || errors.Is(err, rpctypes.ErrGRPCCompacted)) {
		if err := s.store.CompactWait(ctx, r.Revision); err != nil {
			return nil, toGRPC(err)
		}
	}
	if err != nil {
		return nil, err
	}
	return &pb.CompactionResponse{Header: s.header(res.Revision)}, nil
}
