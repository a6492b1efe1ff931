package clustersvc

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/memberpb"
	"github.com/pebbledash/pebbledash/storage/member"
)

// RepairsServer serves the Repairs service.
type RepairsServer struct {
	*service.Base
	memberpb.UnsafeRepairsServer
	// PermitRepair is [member.Member.PermitRepair], or nil.
	PermitRepair func(ctx context.Context, name string, isDryRun bool) (member.RepairPermit, error)
}

// Permit allows one repair of a member at a new place.
func (s *RepairsServer) Permit(ctx context.Context, r *memberpb.PermitRequest) (*memberpb.PermitResponse, error) {
	if err := s.CheckAdmin(ctx); err != nil {
		return nil, err
	}
	if s.PermitRepair == nil {
		return nil, status.Error(codes.Unimplemented, "this server cannot permit repairs")
	}
	p, err := s.PermitRepair(ctx, r.Member, r.DryRun)
	if errors.Is(err, member.ErrCannotPermit) {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &memberpb.PermitResponse{
		Id: p.ID, Name: p.Name, OldPlace: p.OldPlace, NewPlace: p.NewPlace, AgeSeconds: int64(p.Age.Seconds()), Volatile: p.IsVolatile,
	}, nil
}
