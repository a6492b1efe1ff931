package migrationsvc

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/rpcerr"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// PurgeStore is the part of gateway.Store with which a migration follows purges.
type PurgeStore interface {
	// Purges returns the purges after the given number, oldest first.
	Purges(after int64) ([]member.RecordedPurge, error)
	// FollowPurge repeats a purge of the migration's source.
	FollowPurge(ctx context.Context, of member.RecordedPurge) error
}

// Purges lists this cluster's purges, for a migration whose source it is.
func (s *Server) Purges(ctx context.Context, r *migrationpb.PurgesRequest) (*migrationpb.PurgesResponse, error) {
	if err := s.CheckPermission(ctx, users.Admin); err != nil {
		return nil, err
	}
	all, err := s.Store.Purges(r.AfterNumber)
	if err != nil {
		return nil, rpcerr.ToGRPC(err)
	}
	resp := &migrationpb.PurgesResponse{Header: s.Header(0)}
	for _, one := range all {
		if one.Revision <= r.AfterRevision {
			continue
		}
		purge := &migrationpb.Purge{Number: one.Number, Revision: one.Revision}
		for _, span := range one.Spans {
			purge.Spans = append(purge.Spans, &migrationpb.Span{Key: span.Key, End: span.End})
		}
		resp.Purges = append(resp.Purges, purge)
	}
	return resp, nil
}

// FollowPurge repeats a purge of the source.
func (s *Server) FollowPurge(ctx context.Context, r *migrationpb.FollowPurgeRequest) (*migrationpb.FollowPurgeResponse, error) {
	of := member.RecordedPurge{Number: r.Purge.GetNumber(), Revision: r.Purge.GetRevision()}
	for _, span := range r.Purge.GetSpans() {
		of.Spans = append(of.Spans, mvcc.Span{Key: span.GetKey(), End: span.GetEnd()})
	}
	err := s.withMigrationRecords(ctx, func(ctx context.Context, m migrations) error {
		if of.Number <= 0 || of.Revision <= 0 || len(of.Spans) == 0 {
			return status.Error(codes.InvalidArgument, "pebbledash: a purge needs a number, a revision and keys")
		}
		if err := m.checkSource(r.ClusterId); err != nil {
			return err
		}
		known, err := s.Store.Purges(0)
		if err != nil || slices.ContainsFunc(known, func(p member.RecordedPurge) bool { return p.Followed == of.Number }) {
			return err
		}
		// If the purge lies in a gap, this cluster may have replaced the values only at the gap's end.
		of.Revision = max(of.Revision, m.running.GapEnd)
		if err := s.Store.FollowPurge(ctx, of); err != nil {
			return err
		}
		s.Log.Info("following a purge of the source", "source_purge", of.Number, "revision", of.Revision)
		if s.OwnMirror != nil {
			for _, problem := range s.OwnMirror.UnpurgedCopies() {
				s.Log.Warn("the purge does not reach a copy", "problem", problem)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &migrationpb.FollowPurgeResponse{}, nil
}

// describePurges fills in the last purge that was repeated.
func (s *Server) describePurges(st *migrationpb.StatusResponse) error {
	all, err := s.Store.Purges(0)
	for _, one := range all {
		st.FollowedPurge = max(st.FollowedPurge, one.Followed)
	}
	return rpcerr.ToGRPC(err)
}
