package migrate

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// sight tells the destination that the source had no revision after the given one when it was asked. The destination claims
// only the times that such sightings cover, so call it about once a second.
//
// REQUIRES: the source continues the destination's data.
func (m *migration) sight(ctx context.Context, asked time.Time, revision int64) error {
	_, err := m.dst.migration.Sight(ctx, &migrationpb.SightRequest{
		ClusterId: m.source.ClusterId, Revision: revision, AgeNs: int64(m.cfg.Clock.Since(asked)),
	})
	// A destination of an older release keeps no sightings.
	if err != nil && status.Code(err) != codes.Unimplemented {
		return fmt.Errorf("destination: %w", err)
	}
	return nil
}
