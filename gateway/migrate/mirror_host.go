package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/snapshot"
)

// This file makes a Mirror the host of its migrations.

// A mirror leaves a twentieth of its disk free, or reservedBytes if that is less.
const (
	reservedBytes = 512 << 20
	reservedShare = 20
)

var (
	// errItself means that the source's address has moved to the mirror.
	errItself    = errors.New("the address leads to this mirror itself")
	errUpgrading = errors.New("the cluster's version is still below 3.5; the mirror waits until all members are upgraded")
)

func (s *Mirror) admit(ctx context.Context, m *migration, st *migrationpb.StatusResponse) error {
	known := st.Source.GetClusterId()
	switch {
	case m.sourceProcess == st.ProcessId:
		return errItself
	case known != 0 && known != m.source.ClusterId:
		return otherClusterError(known, m.source.ClusterId)
	case m.src.age == old:
		return fmt.Errorf("%w: etcd 3.4 and older do not report changes of users; upgrade it to 3.5 or later", errUnsupported)
	case m.src.age == upgrading:
		return errUpgrading
	}
	s.change(func(p *position) {
		p.url = m.source.Name
		p.answeredAt = s.cfg.Clock.Now()
		p.isConnected = true
	})
	if known != 0 {
		return nil // The source may have been restored, with other members.
	}
	// This member may be gone before the first copy is done.
	return s.learnMembers(ctx, m)
}

func (s *Mirror) checkRoom(bytes uint64) error {
	left, total, isKnown, err := engine.SpaceLeft(engine.OSFS(), s.cfg.DataDir)
	if reserve := min(total/reservedShare, reservedBytes); err == nil && isKnown && left < reserve+bytes {
		return fmt.Errorf("the mirror needs %s free on the disk of %s; enlarge it, or delete earlier copies",
			bytesize.Etcd(int64(reserve+bytes)), s.cfg.DataDir)
	}
	return nil
}

func (s *Mirror) beginReplay(_ context.Context, _ *migration, _ *snapshot.File, isSeamless bool) error {
	// The early revisions of a first copy are complete, but nobody expects them.
	if !isSeamless || s.currentPosition().inStepAt.IsZero() {
		s.isIncomplete.Store(true)
		s.dst.EndWatches()
	}
	return nil
}

func (s *Mirror) beginFollowing(ctx context.Context) error {
	known := s.currentPosition().gaps
	st, err := s.readDestination(ctx)
	if err != nil {
		return err
	}
	if n := len(st.Gaps); n > 0 && (len(known) == 0 || known[len(known)-1].To != st.Gaps[n-1].To) {
		s.cfg.Logger.Warn("the history has a gap, because the source has compacted changes that the mirror had missed",
			"after_revision", st.Gaps[n-1].From, "before_revision", st.Gaps[n-1].To)
	}
	notes := s.dir.notes()
	if notes.StopReason != "" {
		s.cfg.Logger.Warn("the source continues the copy again")
	}
	if notes.StopReason != "" || len(notes.Former) > 0 {
		s.note(func(n *mirrorNotes) {
			n.StopReason = ""
			n.Former = nil
		})
	}
	s.isIncomplete.Store(false)
	s.change(func(p *position) { p.phase = CatchUp })
	return nil
}

func (s *Mirror) sawHead(at time.Time, revision int64) {
	s.change(func(p *position) {
		p.answeredAt = at
		p.sourceRevision = revision
		if p.goal == 0 {
			p.goal = revision
			p.goalAt = at
		}
	})
}

func (s *Mirror) sawSettings(ctx context.Context, m *migration, now settings) {
	s.change(func(p *position) {
		p.settings = now
		p.users = now.users
	})
	if now.err != nil {
		s.failures.Add(1)
	}
	// The source was restored, but continues the copy. With the old index, the next start would suspect another restore.
	if s.session.currentMarks().RaftIndex < s.dir.notes().Marks.RaftIndex {
		s.notePosition()
	}
	if warning := now.warning(); warning != "" {
		s.logOnce("the mirror follows its source, but something is wrong", errors.New(warning))
	}
	if now.users.GetEnabled() && !m.hasCheckedLogins {
		m.hasCheckedLogins = s.checkLogins(ctx, m.url)
	}
	if now.hasLogGrown && now.err == nil {
		if err := s.learnMembers(ctx, m); err != nil && ctx.Err() == nil {
			s.logOnce("cannot list the source's members", err)
		}
	}
}
