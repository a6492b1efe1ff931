package migrationsvc

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// SightingStore is the part of gateway.Store that knows which times a migration has seen.
type SightingStore interface {
	// Sight notes that the source had the given revision, and no later one, some time ago.
	Sight(ctx context.Context, revision int64, age time.Duration) error
}

// Sight notes the revision that the source had a moment ago.
func (s *Server) Sight(ctx context.Context, r *migrationpb.SightRequest) (*migrationpb.SightResponse, error) {
	began := s.Clock.Now()
	err := s.withMigrationRecords(ctx, func(ctx context.Context, m migrations) error {
		if r.Revision < mvcc.FirstRevision || r.AgeNs < 0 {
			return status.Error(codes.InvalidArgument, "pebbledash: a sighting needs a positive revision, and an age that is not negative")
		}
		if err := m.checkSource(r.ClusterId); err != nil {
			return err
		}
		return s.Store.Sight(ctx, r.Revision, time.Duration(r.AgeNs)+s.Clock.Since(began))
	})
	if err != nil {
		return nil, err
	}
	return &migrationpb.SightResponse{}, nil
}
