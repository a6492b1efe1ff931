package migrate

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// config returns the configuration of a migration from one member of the source.
func (s *Mirror) config(url string) Config {
	cfg := Config{From: s.cfg.From.only(url), To: s.to, WorkDir: s.dir.workDir(), Clock: s.cfg.Clock, Report: s.report, session: s.session}
	if reason := s.dir.notes().StopReason; reason != "" {
		cfg.stoppedBy = stopError(reason)
	}
	return cfg
}

// A stopError is an errRestored that an earlier attempt has found.
type stopError string

func (e stopError) Error() string { return string(e) }

func (stopError) Unwrap() error { return errRestored }

// followSource tries the source's members in rounds. It returns when ctx ends, or if the first source cannot be mirrored.
func (s *Mirror) followSource(ctx context.Context) error {
	for wait := time.Duration(0); ; {
		for _, url := range s.sourceURLs() {
			err := s.followMember(ctx, url)
			if s.endAttempt(ctx, url, err) {
				wait = 0
			}
			if ctx.Err() != nil || s.IsPromoted() {
				return nil
			}
			if errors.Is(err, errUnsupported) && s.currentPosition().source.GetClusterId() == 0 && len(s.dir.earlierCopies()) == 0 {
				return fmt.Errorf("%s: %w", url, err)
			}
		}
		wait = longer(wait)
		if clock.Sleep(ctx, s.cfg.Clock, wait) != nil {
			return nil
		}
	}
}

// followMember follows one member of the source until that fails.
func (s *Mirror) followMember(ctx context.Context, url string) error {
	st, err := s.replaySaved(ctx)
	if err != nil {
		return err
	}
	if !st.On {
		s.Finished()
		return ErrFinished
	}
	err = attempt(ctx, s.config(url), 0, func(ctx context.Context, m *migration) error { return m.follow(ctx, 0) })
	if errors.Is(err, errRefused) {
		_, failed := s.readDestination(ctx) // It may admit nobody now.
		return errors.Join(err, failed)
	}
	// Once the restored source has compacted, it could pass for the old one after a gap. So the finding is kept.
	if errors.Is(err, errRestored) && !errors.Is(err, errOtherCluster) && s.dir.notes().StopReason == "" {
		reason := "at " + FormatTime(s.cfg.Clock.Now()) + " " + strings.TrimPrefix(plainText(err), "source: ")
		s.note(func(n *mirrorNotes) { n.StopReason = reason })
	}
	return err
}

// replaySaved completes the replay of a snapshot that a stop has interrupted. It needs no source, which may be gone. It
// returns the destination's status.
func (s *Mirror) replaySaved(ctx context.Context) (*migrationpb.StatusResponse, error) {
	st, err := s.readDestination(ctx)
	if err != nil || !st.On || st.GetSource().GetClusterId() == 0 {
		return st, err
	}
	m, ctx := newMigration(ctx, s.config(""))
	defer m.close()
	m.source = st.Source
	m.isResuming = true
	file, last := m.openSavedSnapshot(ctx, st.GetHeader().GetRevision())
	if file == nil {
		if ctx.Err() != nil {
			return st, ctx.Err()
		}
		s.isIncomplete.Store(!isComplete(st))
		return st, removeSnapshot(m.snapshotPath())
	}
	defer func() { _ = file.Close() }()
	m.head = last
	if err := m.connectDestination(ctx, 0); err != nil {
		return st, err
	}
	// The next attempt finds out by itself if the snapshot is of a restored source.
	switch err := m.copySnapshot(ctx, file, false); {
	case err == nil:
		s.isIncomplete.Store(false)
	case !errors.Is(err, errRestored):
		return st, err
	}
	s.change(func(p *position) { p.phase = "" })
	return st, removeSnapshot(m.snapshotPath())
}
