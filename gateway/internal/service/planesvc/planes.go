package planesvc

import (
	"context"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/route"
)

// ControlPlanesServer serves the ControlPlanes service.
type ControlPlanesServer struct {
	*service.Base
	historypb.UnsafeControlPlanesServer
	// See gateway.Config for these settings.
	Planes *route.Planes
	Routes *route.Table
}

// List returns the control planes of which the caller may read any key.
func (s *ControlPlanesServer) List(ctx context.Context, _ *historypb.ListControlPlanesRequest) (*historypb.ListControlPlanesResponse, error) {
	by, err := s.Users.Check(ctx, users.Authenticated)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	resp := &historypb.ListControlPlanesResponse{Configured: string(s.Planes.Configured()), Routed: s.Routes.EtcdPrefix() != ""}
	for _, p := range by.ControlPlanes(s.Planes.Actual(s.Planes.Seen()...)) {
		resp.Prefixes = append(resp.Prefixes, string(p))
	}
	return resp, nil
}
