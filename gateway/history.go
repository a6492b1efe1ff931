package gateway

import (
	"cmp"
	"context"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

const (
	// maxHistoryReads limits the concurrent reads of the history, to bound their memory use.
	maxHistoryReads = 4
	// maxHistoryWait is how long a read may wait while maxHistoryReads other reads are running.
	maxHistoryWait = 15 * time.Second
)

// historyServer serves the History service. Permission to read a key includes permission to read its past versions.
type historyServer struct {
	*serviceBase
	historypb.UnsafeHistoryServer
	// running is a semaphore for the reads of the history. Each read holds one token.
	running chan struct{}
}

type versionsStream = grpc.ServerStreamingServer[historypb.VersionsResponse]

// Versions streams the past and current versions of the requested keys.
func (s *historyServer) Versions(r *historypb.VersionsRequest, stream versionsStream) error {
	req, err := toVersions(r)
	if err != nil {
		return err
	}
	ctx := stream.Context()
	read := &pb.RangeRequest{Key: r.Key, RangeEnd: r.RangeEnd, Serializable: r.Serializable}
	by, err := s.users.CheckStream(ctx, read)
	if err != nil {
		return toGRPC(err)
	}
	req.Visible = by.Visible
	send := func(msg *historypb.VersionsResponse) error {
		if err := s.users.RecheckStream(ctx, by, read); err != nil {
			return toGRPC(err)
		}
		return stream.Send(msg)
	}
	chunk, bytes := new(historypb.VersionsResponse), 0
	var last *historypb.Version
	err = s.readVersions(ctx, req,
		func(h *historypb.Head) error { return send(&historypb.VersionsResponse{Head: h}) },
		func(v *historypb.Version) error {
			if r.Authors && s.cfg.Authors != nil {
				v.Authors, last = s.cfg.Authors(last, v), v
			}
			chunk.Versions = append(chunk.Versions, v)
			if bytes += proto.Size(v); bytes < s.cfg.StreamChunkBytes {
				return nil
			}
			fullChunk := chunk
			chunk, bytes = new(historypb.VersionsResponse), 0
			return send(fullChunk)
		})
	if err == nil && len(chunk.Versions) > 0 {
		err = send(chunk)
	}
	return err
}

// readVersions reads the versions of keys. It translates errors to gRPC errors, but returns the callbacks' errors
// unchanged.
func (s *historyServer) readVersions(ctx context.Context, req *member.VersionsRequest, begin func(*historypb.Head) error, emit func(*historypb.Version) error) error {
	done, err := s.acquireSlot(ctx)
	if err != nil {
		return err
	}
	defer done()
	wrapSendError := func(err error) error {
		if err != nil {
			return streamError{err}
		}
		return nil
	}
	err = s.store.Versions(ctx, req,
		func(h *member.VersionsHead) error {
			return wrapSendError(begin(&historypb.Head{
				ClusterId: s.clusterID, MemberId: s.memberID,
				Revision: h.Revision, From: h.From, To: h.To, Since: h.Since, SinceTime: toMillis(h.SinceTime),
				Partly: h.PartlyDisabled, NotKept: h.NotKept,
			}))
		},
		func(v *member.PastVersion) error { return wrapSendError(emit(VersionOf(v))) })
	return toGRPC(err)
}

// History reads the versions of keys for HTTP handlers. It calls begin() once, and then emit() for each version that
// the user may read. An error from emit() is returned unchanged.
//
// History reads only this member's data, which may be stale.
func (s *Server) History(ctx context.Context, by Caller, r *member.VersionsRequest, begin func(*historypb.Head) error, emit func(*historypb.Version) error) error {
	req := *r
	req.Serializable, req.Visible = true, by.Visible
	if r.Visible != nil { // Apply r.Visible in addition to the caller's permissions.
		req.Visible = func(key []byte) (bool, error) {
			if ok, err := r.Visible(key); !ok || err != nil {
				return false, err
			}
			return by.Visible(key)
		}
	}
	if !by.MayRead(req.Key, req.End) {
		return rpctypes.ErrGRPCPermissionDenied
	}
	return s.history.readVersions(ctx, &req, func(h *historypb.Head) error {
		if s.users.PredatesUsers(by) {
			// The cluster got its first users or roles during this request, so the permission check above is out of
			// date.
			return rpctypes.ErrGRPCPermissionDenied
		}
		return begin(h)
	}, emit)
}

// AcquireHistorySlot waits for a slot to read the history. It fails if this member has a CORRUPT alarm. The caller must
// call done after the read.
func (s *Server) AcquireHistorySlot(ctx context.Context) (done func(), err error) {
	return s.history.acquireSlot(ctx)
}

func (s *historyServer) acquireSlot(ctx context.Context) (done func(), err error) {
	if s.isSelfCorrupt() {
		return nil, rpctypes.ErrGRPCCorrupt
	}
	timer := s.clock.NewTimer(maxHistoryWait)
	defer timer.Stop()
	select {
	case s.running <- struct{}{}:
		release, err := s.reserve(ctx, historyBytes)
		done = func() {
			release()
			<-s.running
		}
		if err == nil && s.isSelfCorrupt() { // The alarm may have been raised during the wait.
			err = rpctypes.ErrGRPCCorrupt
		}
		if err != nil {
			done()
			return nil, err
		}
		return done, nil
	case <-ctx.Done():
		return nil, toGRPC(ctx.Err())
	case <-s.stopping:
		return nil, rpctypes.ErrGRPCStopped
	case <-timer.C():
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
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
