package migrationsvc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/internal/service"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/member"
)

// Mirror runs the migration of a mirror. The errors of its calls are gRPC's.
type Mirror interface {
	Status(ctx context.Context) *migrationpb.StandbyStatus
	Compare(ctx context.Context) (*migrationpb.Comparison, error)
	Promote(ctx context.Context, r *migrationpb.PromoteRequest) (*migrationpb.StandbyStatus, error)
	Reset(ctx context.Context, r *migrationpb.ResetRequest) (*migrationpb.StandbyStatus, error)
	// AwaitSource waits briefly until the mirror has all that its source had at the call. It returns 0, or else the lag.
	AwaitSource(ctx context.Context) (lag time.Duration)
	// IsIncomplete reports whether the keys are in a state that the source has never had.
	IsIncomplete() bool
	IsPromoted() bool
	// CheckGrowth returns an error if no member must be added.
	CheckGrowth() error
	// IgnoresCertNames reports whether a certificate's name is no login, because it is none at the source.
	IgnoresCertNames() bool
	// UnpurgedCopies describes the copies that a purge does not reach.
	UnpurgedCopies() []string
	// Finished tells the Mirror that "migrate finish" has ended the migration.
	Finished()
}

// MirrorServer serves the Standby service. Only administrators may call it.
type MirrorServer struct {
	*service.Base
	migrationpb.UnsafeStandbyServer
	// Mirror is nil unless the member is a mirror.
	Mirror Mirror
}

func (s *MirrorServer) check(ctx context.Context) error {
	err := s.CheckPermission(users.DespiteOutdated(ctx), users.Admin)
	if err == nil && s.Mirror == nil {
		err = status.Error(codes.Unimplemented, "pebbledash: this member is no mirror")
	}
	return err
}

// Status reports how far the mirror is behind its source.
func (s *MirrorServer) Status(ctx context.Context, _ *migrationpb.StandbyStatusRequest) (*migrationpb.StandbyStatus, error) {
	if err := s.check(ctx); err != nil {
		return nil, err
	}
	return s.Mirror.Status(ctx), nil
}

// Compare compares the hashes of the mirror and its source.
func (s *MirrorServer) Compare(ctx context.Context, _ *migrationpb.CompareRequest) (*migrationpb.Comparison, error) {
	if err := s.check(ctx); err != nil {
		return nil, err
	}
	return s.Mirror.Compare(ctx)
}

// Promote makes the mirror a store of its own.
func (s *MirrorServer) Promote(ctx context.Context, r *migrationpb.PromoteRequest) (*migrationpb.StandbyStatus, error) {
	if err := s.check(ctx); err != nil {
		return nil, err
	}
	return s.Mirror.Promote(ctx, r)
}

// Reset makes the mirror set its copy aside, and begin a new one.
func (s *MirrorServer) Reset(ctx context.Context, r *migrationpb.ResetRequest) (*migrationpb.StandbyStatus, error) {
	if err := s.check(ctx); err != nil {
		return nil, err
	}
	return s.Mirror.Reset(ctx, r)
}

// Reserve begins a migration that has no source yet, unless one has ever begun. It reports whether that one has ended.
func (s *Server) Reserve(ctx context.Context) (hasEnded bool, err error) {
	m, err := currentMigrations(ctx, s.Store)
	if err != nil || m.running != nil {
		return false, err
	}
	if m.finished != nil {
		return true, nil
	}
	if m.version > 0 {
		return false, errors.New("an older release has aborted its migration, so clients may have written to it; " +
			"give the mirror a new directory")
	}
	contents, err := s.contents(ctx)
	if err != nil {
		return false, err
	}
	if contents != "" {
		return false, fmt.Errorf("the store is no mirror, and it has %s", contents)
	}
	return false, s.writeRow(ctx, m, member.MigrationOn, &migrationRecord{IsMirror: true})
}

// Promote raises the revision to the given one, compacts it, and ends the migration. It may be repeated.
func (s *Server) Promote(ctx context.Context, revision int64) error {
	m, err := currentMigrations(ctx, s.Store)
	if err != nil || m.running == nil {
		return err
	}
	last := s.Store.Revision()
	if revision < last {
		return errors.New("the promotion would lower the revision")
	}
	if _, err := s.Store.Do(ctx, evaluate.RaiseTo(revision), evaluate.TableVersion{}); err != nil {
		return err
	}
	if err := s.AdoptUsers(ctx); err != nil {
		return err
	}
	end := *m.running
	end.Revision = revision
	if err := s.writeRow(ctx, m, finishedRow, &end); err != nil {
		return err
	}
	s.Log.Warn("the mirror was promoted, and takes writes", slog.String("source", end.Name), slog.Int64("revision", revision))
	return nil
}
