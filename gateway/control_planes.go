package gateway

import (
	"context"

	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
)

// controlPlanesServer serves the ControlPlanes service.
type controlPlanesServer struct {
	*serviceBase
	historypb.UnsafeControlPlanesServer
}

// List returns the control planes of which the caller may read any key.
func (s *controlPlanesServer) List(ctx context.Context, _ *historypb.ListControlPlanesRequest) (*historypb.ListControlPlanesResponse, error) {
	by, err := s.users.Check(ctx, users.Authenticated)
	if err != nil {
		return nil, toGRPC(err)
	}
	resp := &historypb.ListControlPlanesResponse{Configured: string(s.cfg.Planes.Configured()), Routed: s.cfg.Routes.EtcdPrefix() != ""}
	for _, p := range by.ControlPlanes(s.cfg.Planes.Actual(s.cfg.Planes.Seen()...)) {
		resp.Prefixes = append(resp.Prefixes, string(p))
	}
	return resp, nil
}

// TenantOf implements admission.Config.TenantOf. All callers without valid credentials count as one tenant.
func (s *Server) TenantOf(ctx context.Context) (name string, isTenant bool) {
	by, err := s.users.TryIdentify(ctx)
	if err != nil {
		return "", true
	}
	return by.User(), users.Admin(by) != nil
}
