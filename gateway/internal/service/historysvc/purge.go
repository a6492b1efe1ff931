package historysvc

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/service/migrationsvc"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// maxPurgeBytes limits the size of a purge's key ranges, which every member keeps in memory.
const maxPurgeBytes = 32 << 10

// Purger is the part of *member.Member that the Purge service uses.
type Purger interface {
	Purge(ctx context.Context, spans []mvcc.Span, checked evaluate.TableVersion) (number, revision int64, err error)
	PurgeProgress(ctx context.Context) []member.PurgeProgress
	PurgedAt(ctx context.Context, spans []mvcc.Span) ([]int64, error)
	CheckPurge(ctx context.Context) ([]member.PurgeProgress, error)
}

// PurgeServer serves the Purge service.
type PurgeServer struct {
	*service.Base
	historypb.UnsafePurgeServer
	Store migrationsvc.RecordReader
	// Mirror is nil unless the member is a mirror.
	Mirror migrationsvc.Mirror
	// See gateway.Config for these settings.
	Purger Purger
}

// Start starts a purge.
func (s *PurgeServer) Start(ctx context.Context, r *historypb.StartPurgeRequest) (*historypb.StartPurgeResponse, error) {
	by, err := s.Users.IdentifyLatest(ctx)
	if err == nil {
		err = users.Admin(by)
	}
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	spans, err := s.admit(r)
	if err != nil {
		return nil, err
	}
	resp := &historypb.StartPurgeResponse{}
	err = s.Users.Write(ctx, by, users.Admin, func(checked evaluate.TableVersion) (err error) {
		resp.Number, resp.Revision, err = s.Purger.Purge(ctx, spans, checked)
		return err
	})
	if err != nil {
		return nil, s.toGRPC(err)
	}
	s.Log.Info("started a purge", "purge", resp.Number, "revision", resp.Revision, "user", by.User(), "first_key", string(spans[0].Key), "ranges", len(spans))
	return resp, nil
}

// admit returns the spans of a purge, unless the request or the cluster's state forbids it. The dry run shares it.
func (s *PurgeServer) admit(r *historypb.StartPurgeRequest) ([]mvcc.Span, error) {
	switch {
	case s.Purger == nil:
		return nil, rpcerr.Unimplemented("purging is not enabled on this server")
	case s.IsCorrupt():
		return nil, rpctypes.ErrGRPCCorrupt
	case len(r.Ranges) == 0 || proto.Size(r) > maxPurgeBytes:
		return nil, status.Errorf(codes.InvalidArgument, "pebbledash: a purge needs at least one key, and at most %d KiB of keys", maxPurgeBytes>>10)
	}
	return toPurgeSpans(r.Ranges)
}

func (s *PurgeServer) toGRPC(err error) error {
	if errors.Is(err, member.ErrTooManyPurges) || errors.Is(err, member.ErrPurgeWhileCopying) {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	return rpcerr.ToGRPC(err)
}

func toPurgeSpans(ranges []*historypb.KeyRange) (spans []mvcc.Span, err error) {
	for _, keys := range ranges {
		if len(keys.GetKey()) == 0 {
			return nil, rpctypes.ErrGRPCEmptyKey
		}
		spans = append(spans, mvcc.SpanOf(keys.Key, keys.RangeEnd))
	}
	return spans, nil
}

// Progress tells how far each member has come with the purges, or what a new purge would meet.
func (s *PurgeServer) Progress(ctx context.Context, r *historypb.PurgeProgressRequest) (*historypb.PurgeProgressResponse, error) {
	if err := s.CheckPermission(ctx, users.Admin); err != nil {
		return nil, err
	}
	if s.Purger == nil {
		return nil, rpcerr.Unimplemented("purging is not enabled on this server")
	}
	spans, err := toPurgeSpans(r.Ranges)
	if err != nil {
		return nil, err
	}
	resp := &historypb.PurgeProgressResponse{HasSource: migrationsvc.IsMigrating(s.Store)}
	if s.Mirror != nil {
		resp.Unreached = s.Mirror.UnpurgedCopies()
	}
	if len(spans) > 0 {
		if resp.PurgedAt, err = s.Purger.PurgedAt(ctx, spans); err != nil {
			return nil, rpcerr.ToGRPC(err)
		}
	}
	members, err := s.askMembers(ctx, r)
	if err != nil {
		return nil, err
	}
	for _, p := range members {
		resp.Members = append(resp.Members, &historypb.MemberPurgeProgress{
			Name: p.Name, Finished: p.Finished, Problem: p.Problem, Checked: p.IsChecked,
		})
	}
	return resp, nil
}

func (s *PurgeServer) askMembers(ctx context.Context, r *historypb.PurgeProgressRequest) ([]member.PurgeProgress, error) {
	if !r.Check {
		return s.Purger.PurgeProgress(ctx), nil
	}
	if _, err := s.admit(&historypb.StartPurgeRequest{Ranges: r.Ranges}); err != nil {
		return nil, err
	}
	members, err := s.Purger.CheckPurge(ctx)
	if err != nil {
		return nil, s.toGRPC(err)
	}
	return members, nil
}
