package planesvc

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/controlplanes"
	"github.com/pebbledash/pebbledash/gateway/historypb"
	"github.com/pebbledash/pebbledash/gateway/internal/groupquota"
	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// QuotaMeter is the part of *controlplanes.Meter that the Quotas service uses.
type QuotaMeter interface {
	Reload(records controlplanes.RecordsFunc) error
	Quotas() []*historypb.Quota
}

// Store is the part of gateway.Store that this package uses.
type Store interface {
	Records(table string) (version int64, rows map[string][]byte, err error)
	LinearizableRecords(ctx context.Context, table string) (version int64, rows map[string][]byte, err error)
	WriteRecords(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (now int64, err error)
}

// QuotasServer serves the Quotas service.
type QuotasServer struct {
	*service.Base
	historypb.UnsafeQuotasServer
	Store       Store
	GroupQuotas *groupquota.Limiter
	// See gateway.Config for this setting.
	PlaneQuotas QuotaMeter
}

// latest checks the caller's permission, and returns the current table of quotas.
func (s *QuotasServer) latest(ctx context.Context) (by users.Caller, version int64, rows map[string][]byte, err error) {
	if by, err = s.Users.CheckLatest(ctx, users.Admin); err != nil {
		return by, 0, nil, rpcerr.ToGRPC(err)
	}
	if s.PlaneQuotas == nil {
		return by, 0, nil, rpcerr.Unimplemented("quotas of control planes are not enabled on this server")
	}
	version, rows, err = s.Store.LinearizableRecords(ctx, controlplanes.Table)
	return by, version, rows, rpcerr.ToGRPC(err)
}

// List returns the quotas that apply at this member. They include every change that was acknowledged before the call.
func (s *QuotasServer) List(ctx context.Context, _ *historypb.ListQuotasRequest) (*historypb.ListQuotasResponse, error) {
	if _, _, _, err := s.latest(ctx); err != nil {
		return nil, err
	}
	if err := cmp.Or(s.PlaneQuotas.Reload(s.Store.Records), s.GroupQuotas.Reload()); err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	return &historypb.ListQuotasResponse{Quotas: append(s.PlaneQuotas.Quotas(), s.GroupQuotas.Quotas()...)}, nil
}

// Set stores or removes a quota.
func (s *QuotasServer) Set(ctx context.Context, r *historypb.SetQuotaRequest) (*historypb.SetQuotaResponse, error) {
	prefix, _ := route.ParsePrefix(r.Prefix)
	group, isGroup := strings.CutPrefix(r.Prefix, controlplanes.GroupTag)
	if (r.Prefix != "" && !isGroup && string(prefix) != r.Prefix) || len(r.Prefix) >= route.MaxPrefixBytes || r.QuotaBytes < 0 {
		return nil, status.Error(codes.InvalidArgument, "pebbledash: a quota needs a prefix such as /team-a or a group such as group:events, and a size that is not negative")
	}
	row := controlplanes.Row(route.Prefix(r.Prefix), r.QuotaBytes)
	if r.Unset {
		row.Value = nil
	}
	for {
		by, version, rows, err := s.latest(ctx)
		if err != nil {
			return nil, err
		}
		if isGroup && !r.Unset && !s.GroupQuotas.Has(group) {
			return nil, status.Errorf(codes.InvalidArgument, "pebbledash: the cluster has no raft group %q; see \"pebbledash quota list\"", group)
		}
		if !r.Unset && !isGroup && rows[row.Key] == nil && len(rows) > route.MaxPlanes {
			return nil, status.Error(codes.FailedPrecondition, "pebbledash: too many quotas are stored; unset those of deleted control planes")
		}
		switch _, err = s.Store.WriteRecords(ctx, controlplanes.Table, version, []mvcc.RecordWrite{row}); {
		case err == nil:
			s.Log.Info("changed a quota", "prefix", row.Key, "bytes", r.QuotaBytes, "unset", r.Unset, "user", by.User())
			return &historypb.SetQuotaResponse{}, nil
		case !errors.Is(err, evaluate.ErrRecordsChanged):
			return nil, rpcerr.ToGRPC(err)
		}
	}
}
