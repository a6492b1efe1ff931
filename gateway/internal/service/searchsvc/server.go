package searchsvc

import (
	"context"
	"errors"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/turn"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/route"
)

// SearchFunc searches the keys that the given filter accepts.
type SearchFunc func(ctx context.Context, r *searchpb.FindRequest, visible func(key []byte) (bool, error)) (*searchpb.FindResponse, error)

const (
	// searchBytes is the memory that a search claims.
	searchBytes = 16 << 20
	// maxUnsentBytes bounds the results that wait for their readers over HTTP.
	maxUnsentBytes = 16 << 20
)

// Server serves the Search service.
type Server struct {
	*service.Base
	searchpb.UnsafeSearchServer
	// See gateway.Config for these settings.
	Planes *route.Planes
	Search SearchFunc
	// Turns is the result of [NewQueue].
	Turns *turn.Queue
}

// NewQueue returns the queue for Server.Turns. See turn.Config for the arguments.
func NewQueue(base *service.Base, readIndex func(context.Context) (int64, error), reg prometheus.Registerer) *turn.Queue {
	return turn.NewQueue(turn.Config{
		Name: "search", Turns: search.Slots(), ClaimBytes: searchBytes, MaxUnsentBytes: maxUnsentBytes,
		Reserve: base.Reserve, Stopping: base.Stopping, ReadIndex: readIndex, Registerer: reg,
	})
}

// Find searches the keys that the caller may read.
func (s *Server) Find(ctx context.Context, r *searchpb.FindRequest) (*searchpb.FindResponse, error) {
	by, err := s.Users.CheckStream(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Serializable: r.Serializable})
	if errors.Is(err, auth.ErrPermissionDenied) {
		if _, unknown := by.State.User(by.User()); unknown == nil {
			err = nil // Any known user may search; the result has only the keys that the user may read.
		}
	}
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return s.FindAs(ctx, by, r)
}

// FindAs searches the keys that an authenticated caller may read.
func (s *Server) FindAs(ctx context.Context, by users.Caller, r *searchpb.FindRequest) (*searchpb.FindResponse, error) {
	planes := s.Planes
	if r.EtcdPrefix == "" {
		prefix, err := route.Choose(planes.Configured(), by.ControlPlanes(planes.Seen()))
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		r.EtcdPrefix = string(prefix)
	}
	found, err := s.Run(ctx, r, by.Visible)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	if s.Users.PredatesUsers(by) {
		// The caller's permissions were checked while no users or roles existed. A user or role has been created since,
		// so the check is out of date.
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	return found, nil
}

// Run calls s.Search, unless this member's data might be corrupt.
func (s *Server) Run(ctx context.Context, r *searchpb.FindRequest, visible func(key []byte) (bool, error)) (*searchpb.FindResponse, error) {
	if s.Search == nil {
		return nil, rpcerr.Unimplemented("search is not enabled on this server")
	}
	if !r.Serializable {
		var err error
		if ctx, err = s.Turns.AwaitLeader(ctx); err != nil {
			return nil, err
		}
	}
	ctx, done, err := s.Turns.Take(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	if s.IsSelfCorrupt() {
		return nil, rpctypes.ErrGRPCCorrupt
	}
	return s.Search(ctx, r, visible)
}
