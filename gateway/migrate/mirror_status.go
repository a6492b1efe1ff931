package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
)

const (
	// inStepTimeout is how long after it has last had everything a mirror counts as in step.
	inStepTimeout = 3 * pollInterval
	// noteInterval is how often the position of a mirror is saved.
	noteInterval = time.Minute
	// maxLoggedErrors limits the kinds of errors that are logged during one outage.
	maxLoggedErrors = 32
)

// position describes how far a mirror has come.
type position struct {
	// phase is "" between attempts. It is Fetching or Replaying during a copy, and else CatchUp.
	phase Phase
	// url is the source's member of the last attempt.
	url                      string
	source                   *migrationpb.Source
	gaps                     []*migrationpb.Gap
	revision, sourceRevision int64
	// applyDelay is Progress.Lag.
	applyDelay time.Duration

	// goal is a revision that the source had at goalAt, and that the mirror has yet to reach. It is 0 if there is none.
	goal   int64
	goalAt time.Time
	// inStepAt is the last goalAt whose goal was reached.
	inStepAt time.Time
	// firstInStepAt is the first inStepAt of the running attempt, or zero.
	firstInStepAt time.Time
	// notedAt is when inStepAt was last saved.
	notedAt time.Time

	// isConnected is set from when a member of the source has admitted the mirror, until the attempt ends.
	isConnected bool
	// isSilent is set while that member does not answer.
	isSilent bool
	// answeredAt is when the source has last answered, or zero.
	answeredAt time.Time
	// failures holds the last failure at each URL, in the order of the URLs. The slice is never changed in place.
	failures []failure
	// settings is the last check of the running attempt.
	settings settings
	// users describes the member's copy of the users.
	users *migrationpb.Users
	// returnedURL is where the source serves after the promotion, if anywhere.
	returnedURL string
}

func (s *Mirror) change(fn func(*position)) position {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn(&s.position)
	return s.position
}

func (s *Mirror) currentPosition() position { return s.change(func(*position) {}) }

// readDestination returns the status of the member's migration, and takes the position from it.
func (s *Mirror) readDestination(ctx context.Context) (*migrationpb.StatusResponse, error) {
	st, err := Status(ctx, s.to)
	if err != nil {
		return nil, fmt.Errorf("cannot read the mirror's own state: %w", err)
	}
	s.change(func(p *position) {
		p.source = st.Source
		p.gaps = st.Gaps
		p.users = st.Users
		p.revision = st.GetHeader().GetRevision()
	})
	return st, nil
}

// report is the Config.Report of a mirror.
func (s *Mirror) report(now Progress) {
	var isCopyNew, isBack, needsNote bool
	p := s.change(func(p *position) {
		p.revision = cmp.Or(now.Revision, p.revision)
		p.applyDelay = now.Lag
		p.isSilent = !now.SilentSince.IsZero()
		if now.Phase == Fetching || now.Phase == Replaying {
			isCopyNew = p.phase != now.Phase
			p.phase = now.Phase
			return
		}
		if p.goal == 0 || now.Revision < p.goal {
			return
		}
		p.goal = 0
		p.inStepAt = p.goalAt
		s.wakeWaitersLocked()
		if isBack = p.firstInStepAt.IsZero(); isBack {
			p.firstInStepAt = p.inStepAt
			// Only another cluster at a URL still matters.
			p.failures = slices.DeleteFunc(slices.Clone(p.failures), func(f failure) bool { return f.url == p.url || !errors.Is(f.err, errOtherCluster) })
		}
		if needsNote = p.inStepAt.Sub(p.notedAt) >= noteInterval; needsNote {
			p.notedAt = p.inStepAt
		}
	})
	switch {
	case isCopyNew && now.Phase == Fetching:
		s.cfg.Logger.Info("fetching a snapshot of the source", "source", p.url, "bytes", now.TotalBytes)
	case isCopyNew:
		s.cfg.Logger.Info("replaying a snapshot of the source")
	case isBack:
		s.cfg.Logger.Info("the mirror is in step", "source", p.url, "revision", p.revision)
	}
	if needsNote {
		s.notePosition()
	}
}

func (s *Mirror) wakeWaitersLocked() {
	close(s.reached)
	s.reached = make(chan struct{})
}

// AwaitSource waits briefly until the mirror has all that its source had at the call. It returns 0, or else the lag.
func (s *Mirror) AwaitSource(ctx context.Context) (lag time.Duration) {
	began := s.cfg.Clock.Now()
	timer := s.cfg.Clock.NewTimer(inStepTimeout)
	defer timer.Stop()
	for isLate := false; !s.IsPromoted(); {
		var reached <-chan struct{}
		p := s.change(func(*position) { reached = s.reached })
		if p.inStepAt.After(began) && p.phase == CatchUp {
			break
		}
		if isLate || p.phase != CatchUp {
			return max(s.cfg.Clock.Since(cmp.Or(p.inStepAt, s.startedAt)), time.Millisecond)
		}
		select {
		case s.session.pollWanted <- struct{}{}:
		default:
		}
		select {
		case <-reached:
		case <-timer.C():
			isLate = true
		case <-ctx.Done():
			isLate = true
		}
	}
	return 0
}

func (s *Mirror) notePosition() {
	p := s.currentPosition()
	s.note(func(n *mirrorNotes) {
		n.InStepAt = p.inStepAt
		n.SourceRevision = p.sourceRevision
		n.Marks = s.session.currentMarks()
	})
}

// endAttempt notes the error of an attempt. It reports whether the mirror had stayed in step for a while before.
func (s *Mirror) endAttempt(ctx context.Context, url string, err error) (hasWorked bool) {
	urls := s.sourceURLs()
	matters := ctx.Err() == nil && !s.IsPromoted() && (s.isGiven(url) || !errors.Is(err, errOtherCluster))
	s.change(func(p *position) {
		hasWorked = !p.firstInStepAt.IsZero() && p.inStepAt.Sub(p.firstInStepAt) >= pollInterval
		p.phase = ""
		p.goal = 0
		p.isConnected = false
		p.isSilent = false
		p.settings = settings{}
		s.wakeWaitersLocked()
		p.firstInStepAt = time.Time{}
		if hasWorked {
			clear(s.logged)
		}
		p.failures = slices.DeleteFunc(slices.Clone(p.failures), func(f failure) bool { return f.url == url || !slices.Contains(urls, f.url) })
		if matters {
			p.failures = append(p.failures, failure{url, err})
			slices.SortFunc(p.failures, func(f, g failure) int { return slices.Index(urls, f.url) - slices.Index(urls, g.url) })
		}
	})
	switch {
	case !matters:
		return hasWorked
	case errors.Is(err, errRestored):
		s.logOnce(`the source does not continue the copy; keeping the copy until "pebbledash mirror promote" or "pebbledash mirror reset"`,
			errors.New(failure{url, err}.String()))
	default:
		s.logOnce("cannot follow the source; trying again, and logging only new errors", errors.New(failure{url, err}.String()))
	}
	s.failures.Add(1)
	return hasWorked
}

// logOnce logs an error, unless one of its kind was logged since the mirror last worked.
func (s *Mirror) logOnce(message string, err error) {
	// Ports, times and revisions differ from one attempt to the next.
	kind := strings.Join(strings.FieldsFunc(err.Error(), unicode.IsDigit), "")
	s.mu.Lock()
	isNew := !s.logged[kind] && len(s.logged) < maxLoggedErrors
	if isNew {
		s.logged[kind] = true
	}
	s.mu.Unlock()
	if isNew {
		s.cfg.Logger.Warn(message, "error", err) //nolint:sloglint // The callers pass constants.
	}
}

// Status reports how far the mirror is behind its source. It calls neither cluster.
func (s *Mirror) Status(ctx context.Context) *migrationpb.StandbyStatus {
	st := s.Summary()
	st.Admits = s.describeAdmission()
	if st.Revision > 1 && st.State != migrationpb.StandbyStatus_PROMOTED {
		at, _ := s.revisionTime(ctx, st.Revision) // The time stays unknown.
		st.LastChangeUnixMs = unixMilli(at)
	}
	return st
}

// Summary is like Status, without the time of the last change. It may be called before Start.
func (s *Mirror) Summary() *migrationpb.StandbyStatus {
	p := s.currentPosition()
	notes := s.dir.notes()
	lag := s.cfg.Clock.Since(cmp.Or(p.inStepAt, s.startedAt))
	problem := s.findProblem(p, notes)
	st := &migrationpb.StandbyStatus{
		Source:   &migrationpb.Source{ClusterId: p.source.GetClusterId(), Name: cmp.Or(p.url, p.source.GetName())},
		Revision: p.revision, SourceRevision: max(p.sourceRevision, p.revision), InStepUnixMs: unixMilli(p.inStepAt),
		Problem: problem.text, Advice: problem.advice, SourceAlarms: p.settings.alarms, Users: p.users,
		Gaps: p.gaps, EarlierCopies: s.dir.earlierCopies(), Comparison: notes.Comparison.proto(),
	}
	isInStep := !p.firstInStepAt.IsZero() && lag < inStepTimeout
	if isInStep {
		lag = p.applyDelay
	}
	st.LagSeconds = max(lag, 0).Seconds()
	switch {
	case s.IsPromoted():
		return &migrationpb.StandbyStatus{
			State: migrationpb.StandbyStatus_PROMOTED, Source: st.Source, EarlierCopies: st.EarlierCopies,
			Problem: st.Problem, Advice: st.Advice, SourceReturned: p.returnedURL != "",
		}
	case notes.IsEarlier:
		st.State = migrationpb.StandbyStatus_ENDED
	case problem.isStopped:
		st.State = migrationpb.StandbyStatus_STOPPED
	case p.phase == "" || p.isSilent:
		st.State = migrationpb.StandbyStatus_WAITING
	case p.phase != CatchUp:
		st.State = migrationpb.StandbyStatus_COPYING
	case notes.Comparison.differs():
		st.State = migrationpb.StandbyStatus_DIFFERS
	case isInStep:
		st.State = migrationpb.StandbyStatus_IN_STEP
	default:
		st.State = migrationpb.StandbyStatus_CATCHING_UP
	}
	return st
}

func unixMilli(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMilli()
}

// StateName returns a state in words, such as "in step".
func StateName(state migrationpb.StandbyStatus_State) string {
	return strings.ToLower(strings.ReplaceAll(state.String(), "_", " "))
}
