package migrate

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

// Reset makes Run return ErrRestart, and the next start set the copy aside. It returns the status before that, with the
// future earlier copy. It fails unless the copy is known to differ from the source.
func (s *Mirror) Reset(ctx context.Context, r *migrationpb.ResetRequest) (*migrationpb.StandbyStatus, error) {
	st := s.Status(ctx)
	reason := st.Problem
	switch {
	case st.State == migrationpb.StandbyStatus_STOPPED:
	case s.dir.notes().Comparison.differs() && st.State != migrationpb.StandbyStatus_PROMOTED && st.State != migrationpb.StandbyStatus_ENDED:
		reason = "the copy differed from its source"
	default:
		return nil, status.Errorf(codes.FailedPrecondition, "pebbledash: the mirror needs no new copy (its state is %q); that is only for a "+
			"source that was emptied, restored or replaced; to mirror another cluster, first restart the mirror with its URLs", StateName(st.State))
	}
	name := s.dir.newEarlierName(s.cfg.Clock.Now())
	st.EarlierCopies = append(st.EarlierCopies, s.dir.earlierPath(name))
	if r.DryRun {
		return st, nil
	}
	if err := s.endCopy(name, reason); err != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "pebbledash: cannot reset the mirror: %v", err)
	}
	s.stop()
	return st, nil
}

// endCopy makes the next start move the copy to the named earlier one.
func (s *Mirror) endCopy(name, reason string) error {
	isPromoting := false
	err := s.dir.update(func(n *mirrorNotes) {
		if isPromoting = n.PromoteTo > 0; !isPromoting {
			n.EndReason = reason
			n.MoveTo = name
		}
	})
	switch {
	case isPromoting:
		return errors.New("it is being promoted")
	case err == nil:
		s.cfg.Logger.Warn("restarting to set the copy aside", "reason", reason)
	}
	return err
}

// maxDailyCopies is the number of copies in a day after which damage ends no further one. The disk is probably failing.
const maxDailyCopies = 3

// ReplaceDamagedCopy makes the next start set aside a copy that cannot be opened, and reports whether it will.
func (s *Mirror) ReplaceDamagedCopy(damage error) bool {
	if n := s.dir.notes(); n.IsPromoted || n.IsEarlier || n.StopReason != "" {
		return false
	}
	recent := slices.DeleteFunc(s.dir.earlierCopies(), func(path string) bool {
		at, err := time.Parse(earlierLayout, filepath.Base(path))
		return err != nil || s.cfg.Clock.Since(at) > 24*time.Hour
	})
	return len(recent) < maxDailyCopies && s.endCopy(s.dir.newEarlierName(s.cfg.Clock.Now()), damage.Error()) == nil
}
