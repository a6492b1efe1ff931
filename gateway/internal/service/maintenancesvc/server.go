package maintenancesvc

import (
	"context"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/alarms"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/alarm"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// hashBytes is the memory that a checksum claims.
const hashBytes = 8 << 20

// Store is the part of gateway.Store that this package uses.
type Store interface {
	Status() member.Status
	Leader() uint64
	HashKV(ctx context.Context, rev int64) (member.HashResult, error)
	Hash(ctx context.Context) (hash uint32, revision int64, err error)
	Members() []member.Info
	LinearizableRecords(ctx context.Context, table string) (version int64, rows map[string][]byte, err error)
	Bytes() int64
	Snapshot(ctx context.Context, begin func(size int64) io.Writer) error
	MoveLeader(ctx context.Context, to uint64) error
	Defragment(ctx context.Context) error
}

// Server serves etcd's Maintenance service. Every user may ask for the status and list alarms. All
// other requests require an administrator.
type Server struct {
	*service.Base
	pb.UnsafeMaintenanceServer
	Store Store
	// See gateway.Config for these settings.
	QuotaBytes     int64
	RequestTimeout time.Duration

	NewCopyGuard  service.CopyGuard
	defragLogOnce sync.Once
}

// Status returns the state of this member. It waits for no other member.
func (s *Server) Status(ctx context.Context, _ *pb.StatusRequest) (*pb.StatusResponse, error) {
	if _, err := s.CheckSerializable(ctx, users.Authenticated); err != nil {
		return nil, err
	}
	st := s.Store.Status()
	resp := &pb.StatusResponse{
		Header:           s.Header(0),
		Version:          service.ServerVersion,
		DbSize:           st.DBSize,
		DbSizeInUse:      st.DBSize,
		DbSizeQuota:      s.QuotaBytes,
		Leader:           st.Leader,
		RaftIndex:        st.Index,
		RaftTerm:         st.Term,
		RaftAppliedIndex: st.AppliedIndex,
		IsLearner:        st.IsLearner,
		StorageVersion:   service.StorageVersion,
		DowngradeInfo:    &pb.DowngradeInfo{},
	}
	if st.Leader == 0 {
		resp.Errors = append(resp.Errors, rpctypes.ErrorDesc(rpctypes.ErrGRPCNoLeader))
	}
	resp.Errors = append(resp.Errors, s.ActiveAlarms()...)
	return resp, nil
}

// Defragment only waits until the last compaction has freed its space. The store needs no defragmentation.
func (s *Server) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	s.defragLogOnce.Do(func() {
		s.Log.Info("the store needs no defragmentation; Defragment only waits until the last compaction has finished")
	})
	// Wait until the last compaction has freed its space. Recovery scripts compact, defragment and then disarm the
	// NOSPACE alarm, so they expect the space to be free when Defragment returns.
	if err := s.Store.Defragment(ctx); err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.DefragmentResponse{}, nil
}

// Hash hashes the whole store.
func (s *Server) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	if err := s.claimHash(ctx); err != nil {
		return nil, err
	}
	hash, revision, err := s.Store.Hash(ctx)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.HashResponse{Header: s.Header(revision), Hash: hash}, nil
}

// HashKV hashes the keys as they were at a revision.
func (s *Server) HashKV(ctx context.Context, r *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	if err := s.claimHash(ctx); err != nil {
		return nil, err
	}
	h, err := s.Store.HashKV(ctx, r.Revision)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.HashKVResponse{
		Header:          s.Header(h.Revision),
		Hash:            h.Hash,
		CompactRevision: h.CompactRevision,
		HashRevision:    h.HashRevision,
	}, nil
}

// claimHash claims the memory for reading a copy of the store.
func (s *Server) claimHash(ctx context.Context) error {
	return rpcerr.ToGRPC(evaluate.MemoryOf(ctx).Expect(int(min(hashBytes, s.Store.Bytes()))))
}

// MoveLeader transfers the leadership to another member. A transfer to the current leader does nothing.
func (s *Server) MoveLeader(ctx context.Context, r *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	leader := s.Store.Leader()
	if leader != s.MemberID {
		return nil, rpctypes.ErrGRPCNotLeader
	}
	isVoter := slices.ContainsFunc(s.Store.Members(), func(m member.Info) bool { return m.ID == r.TargetID && !m.IsLearner })
	switch {
	case !isVoter:
		return nil, rpctypes.ErrGRPCBadLeaderTransferee
	case r.TargetID == leader:
		return &pb.MoveLeaderResponse{}, nil
	}
	if err := s.Store.MoveLeader(ctx, r.TargetID); err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &pb.MoveLeaderResponse{}, nil
}

// Downgrade refuses to start a downgrade, because no etcd release can read Pebbledash's data directory.
func (s *Server) Downgrade(ctx context.Context, r *pb.DowngradeRequest) (*pb.DowngradeResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	switch r.Action {
	case pb.DowngradeRequest_VALIDATE, pb.DowngradeRequest_ENABLE:
		if !isClusterVersion(r.Version) {
			return nil, rpctypes.ErrGRPCWrongDowngradeVersionFormat
		}
		return nil, rpcerr.Unimplemented("the store cannot be downgraded in place")
	case pb.DowngradeRequest_CANCEL:
		// As in etcd, cancelling succeeds even though no downgrade has begun.
		return &pb.DowngradeResponse{Header: s.Header(0), Version: service.MinorVersion}, nil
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

var (
	errNoSuchAlarm       = status.Error(codes.InvalidArgument, "pebbledash: unknown alarm type")
	errNoSuchAlarmAction = status.Error(codes.InvalidArgument, "pebbledash: no such alarm action")
)

// Alarm handles a request to list, raise or disarm alarms.
func (s *Server) Alarm(ctx context.Context, r *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	may := users.Admin
	if r.Action == pb.AlarmRequest_GET {
		may = users.Authenticated
	}
	by, err := s.CheckSerializable(ctx, may)
	if err != nil {
		return nil, err
	}
	checkAgain := func() error { return by.CheckAgain(may) }
	catchUp := func() error {
		if _, _, err := s.Store.LinearizableRecords(ctx, alarm.Table); err != nil {
			return err
		}
		return checkAgain()
	}
	resp := &pb.AlarmResponse{}
	al := alarm.Alarm{Kind: alarm.Kind(r.Alarm), Member: r.MemberID}
	switch r.Action {
	case pb.AlarmRequest_GET:
		if err := catchUp(); err != nil {
			return nil, rpcerr.ToGRPC(err)
		}
		s.Alarms.Load() // The callback that refreshes the cache might not have run yet.
		for _, m := range s.Alarms.Current.Load().Members() {
			if r.Alarm == pb.AlarmType_NONE || m.Alarm == r.Alarm {
				resp.Alarms = append(resp.Alarms, m)
			}
		}
	case pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_DEACTIVATE:
		if _, known := pb.AlarmType_name[int32(r.Alarm)]; !known {
			return nil, errNoSuchAlarm
		}
		raise := r.Action == pb.AlarmRequest_ACTIVATE
		if r.Alarm == pb.AlarmType_NONE {
			// Nothing changes, but the header must be as recent as that of a change.
			if err := catchUp(); err != nil {
				return nil, rpcerr.ToGRPC(err)
			}
			break
		}
		bounded, cancel := context.WithTimeout(ctx, s.RequestTimeout)
		defer cancel()
		changed, err := s.Alarms.Change(bounded, raise, al, checkAgain)
		if err != nil {
			return nil, rpcerr.ToGRPC(rpcerr.TranslateTimeout(ctx, err))
		}
		s.Alarms.Load() // The caller's next request must see the change.
		resp.Alarms = (&alarms.Set{List: changed}).Members()
	default:
		// Refuse an unknown action. etcd would append the request to its raft log and then fail at every restart.
		return nil, errNoSuchAlarmAction
	}
	resp.Header = s.Header(0)
	return resp, nil
}
