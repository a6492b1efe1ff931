package gateway

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// maintenanceServer serves etcd's Maintenance service. Every user may ask for the status and list alarms. All
// other requests require an administrator.
type maintenanceServer struct {
	*serviceBase
	pb.UnsafeMaintenanceServer
	stalls        *stallMonitor
	defragLogOnce sync.Once
}

// Status returns the state of this member.
func (s *maintenanceServer) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	if err := s.checkPermission(ctx, users.Authenticated); err != nil {
		return nil, err
	}
	st := s.store.Status()
	resp := &pb.StatusResponse{
		Header:           s.header(0),
		Version:          serverVersion,
		DbSize:           st.DBSize,
		DbSizeInUse:      st.DBSize,
		DbSizeQuota:      s.cfg.QuotaBytes,
		Leader:           st.Leader,
		RaftIndex:        st.Index,
		RaftTerm:         st.Term,
		RaftAppliedIndex: st.AppliedIndex,
		IsLearner:        st.IsLearner,
		StorageVersion:   storageVersion,
		DowngradeInfo:    &pb.DowngradeInfo{},
	}
	if st.Leader == 0 {
		resp.Errors = append(resp.Errors, rpctypes.ErrorDesc(rpctypes.ErrGRPCNoLeader))
	}
	resp.Errors = append(resp.Errors, s.activeAlarms()...)
	return resp, nil
}

// Defragment only waits until the last compaction has freed its space. The store needs no defragmentation.
func (s *maintenanceServer) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	if err := s.checkPermission(ctx, users.Admin); err != nil {
		return nil, err
	}
	s.defragLogOnce.Do(func() {
		s.log.Info("the store needs no defragmentation; Defragment only waits until the last compaction has finished")
	})
	// Wait until the last compaction has freed its space. Recovery scripts compact, defragment and then disarm the
	// NOSPACE alarm, so they expect the space to be free when Defragment returns.
	if err := s.store.Defragment(ctx); err != nil {
		return nil, toGRPC(err)
	}
	return &pb.DefragmentResponse{}, nil
}

// Hash hashes the whole store.
func (s *maintenanceServer) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	if err := s.checkPermission(ctx, users.Admin); err != nil {
		return nil, err
	}
	if err := s.claimHash(ctx); err != nil {
		return nil, err
	}
	hash, revision, err := s.store.Hash(ctx)
	if err != nil {
		return nil, toGRPC(err)
	}
	return &pb.HashResponse{Header: s.header(revision), Hash: hash}, nil
}

// HashKV hashes the keys as they were at a revision.
func (s *maintenanceServer) HashKV(ctx context.Context, r *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	if err := s.checkPermission(ctx, users.Admin); err != nil {
		return nil, err
	}
	if err := s.claimHash(ctx); err != nil {
		return nil, err
	}
	h, err := s.store.HashKV(ctx, r.Revision)
	if err != nil {
		return nil, toGRPC(err)
	}
	return &pb.HashKVResponse{
		Header:          s.header(h.Revision),
		Hash:            h.Hash,
		CompactRevision: h.CompactRevision,
		HashRevision:    h.HashRevision,
	}, nil
}

// claimHash claims the memory for reading a copy of the store.
func (s *maintenanceServer) claimHash(ctx context.Context) error {
	return toGRPC(evaluate.MemoryOf(ctx).Expect(int(min(hashBytes, s.store.Bytes()))))
}

// MoveLeader transfers the leadership to another member. A transfer to the current leader does nothing.
func (s *maintenanceServer) MoveLeader(ctx context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	if err := s.checkPermission(ctx, users.Admin); err != nil {
		return nil, err
	}
	leader := s.store.Leader()
	if leader != s.memberID {
		return nil, rpctypes.ErrGRPCNotLeader
	}
	isVoter := slices.ContainsFunc(s.store.Members(), func(m member.Info) bool { return m.ID == r.TargetID && !m.IsLearner })
	switch {
	case !isVoter:
		return nil, rpctypes.ErrGRPCBadLeaderTransferee
	case r.TargetID == leader:
		return &pb.MoveLeaderResponse{}, nil
	}
	if err := s.store.MoveLeader(ctx, r.TargetID); err != nil {
		return nil, toGRPC(err)
	}
	return &pb.MoveLeaderResponse{}, nil
}

// Downgrade refuses to start a downgrade, because no etcd release can read Pebbledash's data directory.
func (s *maintenanceServer) Downgrade(ctx context.Context, r *pb.DowngradeRequest) (*pb.DowngradeResponse, error) {
	if err := s.checkPermission(ctx, users.Admin); err != nil {
		return nil, err
	}
	switch r.Action {
	case pb.DowngradeRequest_VALIDATE, pb.DowngradeRequest_ENABLE:
		if !isClusterVersion(r.Version) {
			return nil, rpctypes.ErrGRPCWrongDowngradeVersionFormat
		}
		return nil, unimplemented("the store cannot be downgraded in place")
	case pb.DowngradeRequest_CANCEL:
		// As in etcd, cancelling succeeds even though no downgrade has begun.
		return &pb.DowngradeResponse{Header: s.header(0), Version: minorVersion}, nil
	default:
		return nil, status.Error(codes.Unknown, "etcdserver: unknown method")
	}
}

// isClusterVersion reports whether v is major.minor or major.minor.patch.
func isClusterVersion(v string) bool {
	parts := strings.Split(v, ".")
	for _, p := range parts {
		if _, err := strconv.ParseUint(p, 10, 32); err != nil {
			return false
		}
	}
	return len(parts) == 2 || len(parts) == 3
}
