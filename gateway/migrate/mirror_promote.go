package migrate

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Promote makes Run return ErrRestart, and the next start promote the mirror. It returns the status before that. It fails
// while the copy is incomplete, or the source may be running.
func (s *Mirror) Promote(ctx context.Context, r *migrationpb.PromoteRequest) (*migrationpb.StandbyStatus, error) {
	refuse := func(format string, args ...any) (*migrationpb.StandbyStatus, error) {
		return nil, status.Errorf(codes.FailedPrecondition, "pebbledash: cannot promote the mirror: "+format, args...)
	}
	if s.IsPromoted() || s.dir.notes().PromoteTo > 0 {
		return s.Status(ctx), nil // The answer to an earlier call may have been lost.
	}
	own, err := s.readDestination(ctx)
	if err != nil {
		return refuse("%v", err)
	}
	if own.Source.GetClusterId() != 0 {
		if err := s.checkSourceGone(ctx, own, r.SourceLost); err != nil {
			return refuse("%v", err)
		}
	}
	switch _, err := os.Stat(filepath.Join(s.dir.workDir(), snapshotName(own.Source.GetClusterId()))); {
	case err == nil:
		return refuse(`it has a snapshot to replay, for which it needs no source; see "pebbledash mirror status", and try again when that is done`)
	case !errors.Is(err, fs.ErrNotExist):
		return refuse("%v", err)
	}
	if own, err = s.awaitReceived(ctx); err != nil {
		return refuse("%v", err)
	}
	if !isComplete(own) {
		return refuse("it has no complete copy of the source; promote an earlier copy, or restore a backup")
	}
	st := s.Status(ctx)
	if r.BumpRevision < 0 || r.BumpRevision > mvcc.MaxImportedRevision-st.SourceRevision {
		return refuse("--bump-revision must be between 1 and %d", mvcc.MaxImportedRevision-st.SourceRevision)
	}
	if r.DryRun {
		return st, nil
	}
	revision := st.SourceRevision + r.BumpRevision
	if r.BumpRevision == 0 {
		revision = mvcc.RevisionAbove(max(st.SourceRevision, st.Revision), s.cfg.Clock.Now())
	}
	err = s.dir.update(func(n *mirrorNotes) {
		n.PromoteTo = revision
		n.MoveTo = ""
	})
	if err != nil {
		return refuse("%v", err)
	}
	s.cfg.Logger.Warn("restarting to promote the mirror", "revision", st.Revision)
	s.stop()
	return st, nil
}

// awaitReceived returns the member's status once it has stored all changes that were received, or the attempt has given them up.
func (s *Mirror) awaitReceived(ctx context.Context) (*migrationpb.StatusResponse, error) {
	for began := s.cfg.Clock.Now(); s.cfg.Clock.Since(began) < silenceTimeout; {
		received := s.session.received.Load()
		own, err := s.readDestination(ctx)
		if err != nil || own.GetHeader().GetRevision() >= received {
			return own, err
		}
		if err := clock.Sleep(ctx, s.cfg.Clock, batchInterval); err != nil {
			return nil, err
		}
	}
	return nil, errors.New("it is still storing changes that it has received; try again")
}

// completePromotion does what Promote has asked of this start, and reports whether the mirror is promoted.
func (s *Mirror) completePromotion(ctx context.Context) (bool, error) {
	// The replay of a snapshot may have begun just after the checks of Promote.
	_, failed := s.replaySaved(ctx)
	st, err := s.readDestination(ctx)
	if err != nil {
		return false, err
	}
	if failed != nil || !isComplete(st) {
		s.cfg.Logger.Error("not promoting the mirror, because its copy is incomplete", "error", failed)
		return false, s.dir.update(func(n *mirrorNotes) { n.PromoteTo = 0 })
	}
	revision := s.dir.notes().PromoteTo
	if reached := st.GetHeader().GetRevision(); reached > revision {
		revision = reached + 1
	}
	return true, s.dst.Promote(ctx, revision)
}
