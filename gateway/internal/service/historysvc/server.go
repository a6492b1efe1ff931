package historysvc

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/turn"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// maxHistoryReads limits the concurrent reads of the history, to bound their memory use.
	maxHistoryReads = 4
	// historyBytes is the memory that a read of the history claims.
	historyBytes = 32 << 20
	// MaxFewVersions is the largest limit of a request that is read with member.VersionsRequest.SmallBatches.
	MaxFewVersions = 20
)

// errLimitReached ends a read early.
var errLimitReached = errors.New("historysvc: the answer has reached its limit")

// NewQueue returns the queue for Server.Turns. See turn.Config for the arguments.
func NewQueue(base *service.Base, readIndex func(context.Context) (int64, error), reg prometheus.Registerer) *turn.Queue {
	return turn.NewQueue(turn.Config{
		Name: "history", Turns: maxHistoryReads, ClaimBytes: historyBytes,
		Reserve: base.Reserve, Stopping: base.Stopping, ReadIndex: readIndex, Registerer: reg,
	})
}

// Store is the part of gateway.Store that this package uses.
type Store interface {
	Versions(ctx context.Context, r *member.VersionsRequest, begin func(*member.VersionsHead) error, emit func(*member.PastVersion) error) error
}

// Server serves the History service. Permission to read a key includes its versions since that permission was granted.
type Server struct {
	*service.Base
	historypb.UnsafeHistoryServer
	Store Store
	// See gateway.Config for these settings.
	Authors          func(prev, v *historypb.Version) []*historypb.Author
	StreamChunkBytes int

	// AwaitSource is migrationsvc.Mirror.AwaitSource, or nil.
	AwaitSource func(context.Context) (lag time.Duration)

	// Turns is the result of [NewQueue].
	Turns *turn.Queue
}

type versionsStream = grpc.ServerStreamingServer[historypb.VersionsResponse]

// Versions streams the past and current versions of the requested keys.
func (s *Server) Versions(r *historypb.VersionsRequest, stream versionsStream) error {
	req, err := toVersions(r)
	if err != nil {
		return err
	}
	ctx := stream.Context()
	read := &pb.RangeRequest{Key: r.Key, RangeEnd: r.RangeEnd, Serializable: r.Serializable}
	by, err := s.Users.CheckStream(ctx, read)
	if err != nil {
		return rpcerr.ToGRPC(err)
	}
	req.Visible = by.Visible
	send := func(msg *historypb.VersionsResponse) error {
		if err := by.RecheckStream(read); err != nil {
			return rpcerr.ToGRPC(err)
		}
		return stream.Send(msg)
	}
	// An undo compares the past with the present, so a mirror's present must be its source's.
	var lag time.Duration
	if s.AwaitSource != nil && !r.Serializable && r.To.GetRevision() == 0 {
		lag = s.AwaitSource(ctx)
	}
	if !r.Serializable {
		if ctx, err = s.Turns.AwaitLeader(ctx); err != nil {
			return rpcerr.ToGRPC(err)
		}
	}
	chunk := new(historypb.VersionsResponse)
	bytes := 0
	numVersions := int64(0)
	var last *historypb.Version
	authors := AuthorsFor(by, s.Authors)
	err = s.ReadVersions(ctx, by, req,
		func(h *historypb.Head) error {
			h.MirrorLag = lag.Milliseconds()
			return send(&historypb.VersionsResponse{Head: h})
		},
		func(v *historypb.Version) error {
			if r.Authors && authors != nil {
				v.Authors, last = authors(last, v), v
			}
			chunk.Versions = append(chunk.Versions, v)
			if numVersions++; numVersions == int64(r.Limit) {
				return errLimitReached
			}
			if bytes += proto.Size(v); bytes < s.StreamChunkBytes {
				return nil
			}
			fullChunk := chunk
			chunk = new(historypb.VersionsResponse)
			bytes = 0
			return send(fullChunk)
		})
	if errors.Is(err, errLimitReached) || (err == nil && len(chunk.Versions) > 0) {
		err = send(chunk)
	}
	return err
}

// ReadVersions reads the versions of keys, as far back as the caller's right reaches. It translates errors to gRPC errors,
// but returns the callbacks' errors unchanged.
func (s *Server) ReadVersions(
	ctx context.Context, by users.Caller, req *member.VersionsRequest, begin func(*historypb.Head) error, emit func(*historypb.Version) error,
) error {
	done, err := s.AcquireSlot(ctx)
	if err != nil {
		return err
	}
	defer done()
	wrapSendError := func(err error) error {
		if err != nil {
			return rpcerr.StreamError{Err: err}
		}
		return nil
	}
	since := by.ReadableSince(req.Key, req.End)
	err = VersionsSince(ctx, s.Store, since, req,
		func(h *member.VersionsHead) error {
			shown := *h
			isRestricted := Restrict(&shown, since)
			head := HeadOf(&shown)
			head.Restricted = isRestricted
			head.ClusterId = s.ClusterID
			head.MemberId = s.MemberID
			return wrapSendError(begin(head))
		},
		func(v *member.PastVersion) error { return wrapSendError(emit(VersionOf(v))) })
	return rpcerr.ToGRPC(err)
}

// AcquireSlot waits for a slot and the memory to read the history. The caller must call done after the read.
func (s *Server) AcquireSlot(ctx context.Context) (done func(), err error) {
	if s.IsSelfCorrupt() {
		return nil, rpctypes.ErrGRPCCorrupt
	}
	if _, done, err = s.Turns.Take(ctx); err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	if s.IsSelfCorrupt() { // The alarm may have been raised during the wait.
		done()
		return nil, rpctypes.ErrGRPCCorrupt
	}
	return done, nil
}

func toVersions(r *historypb.VersionsRequest) (*member.VersionsRequest, error) {
	if len(r.Key) == 0 {
		return nil, rpctypes.ErrGRPCEmptyKey
	}
	if r.Namespace != "" {
		_, err := route.ParsePrefix(string(r.Key))
		if err != nil || r.Key[len(r.Key)-1] != '/' || strings.Contains(r.Namespace, "/") {
			return nil, status.Error(codes.InvalidArgument, "pebbledash: invalid namespace filter: "+
				"the namespace must not contain a slash, and the key must be "+
				"kube-apiserver's --etcd-prefix plus a slash, such as /registry/")
		}
	}
	to := &member.VersionsRequest{Key: r.Key, End: r.RangeEnd, Namespace: r.Namespace, Serializable: r.Serializable, ChangedOnly: r.Changed}
	to.SmallBatches = r.Limit > 0 && r.Limit <= MaxFewVersions
	var errs [2]error
	to.From, errs[0] = toMoment(r.From)
	to.To, errs[1] = toMoment(r.To)
	return to, cmp.Or(errs[0], errs[1])
}

func toMoment(m *historypb.Moment) (member.Moment, error) {
	if m == nil {
		return member.Moment{}, nil
	}
	if m.GetRevision() < 0 || m.GetTime() < 0 || m.At == nil {
		return member.Moment{}, status.Error(codes.InvalidArgument, "pebbledash: the history request has an invalid "+
			"From or To field: want a non-negative revision or Unix time")
	}
	at := member.Moment{Revision: m.GetRevision()}
	if _, ok := m.At.(*historypb.Moment_Time); ok {
		at.Time = time.UnixMilli(m.GetTime())
	}
	return at, nil
}

// HeadOf converts h to its protobuf message, without the IDs of the cluster and the member.
func HeadOf(h *member.VersionsHead) *historypb.Head {
	head := &historypb.Head{
		Revision: h.Revision, From: h.From, To: h.To, Since: h.Since, SinceTime: toMillis(h.SinceTime),
		Partly: h.PartlyDisabled, NotKept: h.NotKept,
	}
	if len(h.Gaps) > 0 {
		head.Start = h.Start
		head.StartTime = toMillis(h.StartTime)
	}
	for _, g := range h.Gaps {
		head.Gaps = append(head.Gaps, &historypb.Gap{From: g.From, To: g.To, FromTime: toMillis(g.FromTime), ToTime: toMillis(g.ToTime)})
	}
	return head
}

// VersionOf converts v to its protobuf message. The result shares the key and the value with v.
func VersionOf(v *member.PastVersion) *historypb.Version {
	return &historypb.Version{
		Key: v.Key, Revision: v.Rev.Main, CreateRevision: v.Head.Create, Version: v.Head.Version, Lease: v.Head.Lease,
		Value: v.Value, Deleted: v.Tombstone, Time: toMillis(v.Time),
	}
}

func toMillis(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMilli()
}
