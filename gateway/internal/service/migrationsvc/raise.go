package migrationsvc

import (
	"context"
	"errors"
	"log/slog"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Raise raises the revision above another store's, by the rule for restores. It leaves a higher revision as it is.
func (s *Server) Raise(ctx context.Context, r *migrationpb.RaiseRequest) (*migrationpb.RaiseResponse, error) {
	var res evaluate.Result
	err := s.withMigrationRecords(ctx, func(ctx context.Context, m migrations) (err error) {
		if m.running != nil {
			return MigratingError(s.Store)
		}
		op := evaluate.RaiseTo(mvcc.RevisionAbove(r.Above, s.Clock.Now()))
		op.Compact = 0 // The cluster's clients have lost nothing.
		if r.Above < mvcc.FirstRevision || op.Check() != nil {
			return status.Errorf(codes.InvalidArgument, "pebbledash: cannot raise the revision above %d, which is out of range", r.Above)
		}
		if res, err = s.Store.Do(ctx, op, evaluate.TableVersion{}); errors.Is(err, evaluate.ErrNotMigrating) {
			return status.Error(codes.FailedPrecondition, "pebbledash: the leader's release cannot raise the revision; upgrade all members")
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	s.Log.Info("raised the revision above that of another store", slog.Int64("above", r.Above), slog.Int64("revision", res.Revision))
	return &migrationpb.RaiseResponse{Header: s.Header(res.Revision)}, nil
}
