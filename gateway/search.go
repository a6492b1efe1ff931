package gateway

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/route"
)

// SearchFunc searches the keys that the given filter accepts.
type SearchFunc func(ctx context.Context, r *searchpb.FindRequest, visible func(key []byte) (bool, error)) (*searchpb.FindResponse, error)

// searchServer serves the Search service.
type searchServer struct {
	*serviceBase
	searchpb.UnsafeSearchServer
}

// Find searches the keys that the caller may read.
func (s *searchServer) Find(ctx context.Context, r *searchpb.FindRequest) (*searchpb.FindResponse, error) {
	by, err := s.users.CheckStream(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Serializable: r.Serializable})
	if errors.Is(err, auth.ErrPermissionDenied) {
		if _, unknown := by.State.User(by.User()); unknown == nil {
			err = nil // Any known user may search; the result has only the keys that the user may read.
		}
	}
	if err != nil {
		return nil, toGRPC(err)
	}
	return s.findAs(ctx, by, r)
}

// Find searches the keys that an authenticated caller may read. Its errors are gRPC statuses.
func (s *Server) Find(ctx context.Context, by Caller, r *searchpb.FindRequest) (*searchpb.FindResponse, error) {
	return s.search.findAs(ctx, by, r)
}

func (s *searchServer) findAs(ctx context.Context, by Caller, r *searchpb.FindRequest) (*searchpb.FindResponse, error) {
	planes := s.cfg.Planes
	if r.EtcdPrefix == "" {
		prefix, err := route.Choose(planes.Configured(), by.ControlPlanes(planes.Seen()))
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		r.EtcdPrefix = string(prefix)
	}
	found, err := s.run(ctx, r, by.Visible)
	if err != nil {
		return nil, toGRPC(err)
	}
	if s.users.PredatesUsers(by) {
		// The caller's permissions were checked while no users or roles existed. A user or role has been created since,
		// so the check is out of date.
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	return found, nil
}

// Search calls Config.Search. If this member's data might be corrupt, Search returns an error instead.
func (s *Server) Search(ctx context.Context, r *searchpb.FindRequest, visible func(key []byte) (bool, error)) (*searchpb.FindResponse, error) {
	return s.search.run(ctx, r, visible)
}

func (s *searchServer) run(ctx context.Context, r *searchpb.FindRequest, visible func(key []byte) (bool, error)) (*searchpb.FindResponse, error) {
	if s.cfg.Search == nil {
		return nil, unimplemented("search is not enabled on this server")
	}
	if s.isSelfCorrupt() {
		return nil, rpctypes.ErrGRPCCorrupt
	}
	release, err := s.reserve(ctx, searchBytes)
	if err != nil {
		return nil, err
	}
	defer release()
	return s.cfg.Search(ctx, r, visible)
}
