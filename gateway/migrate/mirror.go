package migrate

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// batchInterval is a mirror's least time between two batches.
const batchInterval = 200 * time.Millisecond

// MirrorConfig configures a [Mirror].
type MirrorConfig struct {
	// From is the source. An earlier copy needs none.
	From Endpoint
	// DataDir is the member's --data-dir.
	DataDir string
	// IsPromoted is set if the mirror was promoted, even if its directory has forgotten that.
	IsPromoted bool
	// NeedsCert is set if the member asks its clients for certificates. See [DirInfo].
	NeedsCert bool
	// Admission says which of them the mirror admits.
	Admission Admission
	// SnapshotRate limits the bytes a second at which a snapshot is replayed. 0 means no limit.
	SnapshotRate int64
	// CompareEvery is the time between two comparisons with the source. 0 means only on request.
	CompareEvery time.Duration
	Clock        clock.Clock
	Logger       *slog.Logger
}

// Destination is the member in whose process a [Mirror] runs. *gateway.Destination implements it.
type Destination interface {
	Dial(ctx context.Context) (net.Conn, error)
	Reserve(ctx context.Context) (isPromoted bool, err error)
	AdoptUsers(ctx context.Context) error
	EndWatches()
	Promote(ctx context.Context, revision int64) error
}

// RevisionTimeFunc returns when the member has stored a revision, or the zero time.
type RevisionTimeFunc func(ctx context.Context, revision int64) (time.Time, error)

// ErrRestart means that the member must be closed, and the process must start anew. [OpenMirror] and [Mirror.Start] then
// set the copy aside, or promote it.
var ErrRestart = errors.New("the mirror must restart")

// A Mirror makes a member a mirror: it runs a migration into the member that outlasts all errors, until it is promoted.
type Mirror struct {
	cfg     MirrorConfig
	dir     *mirrorDir
	session *session
	// startedAt stands in for the time at which the mirror was last in step, if it never was.
	startedAt time.Time

	// Start sets these fields.
	dst          Destination
	to           Endpoint
	revisionTime RevisionTimeFunc

	admission admissionState

	isIncomplete, isPromoted atomic.Bool
	// stopping is closed to end Run.
	stopping chan struct{}
	stopOnce sync.Once
	// comparing is a semaphore for one comparison.
	comparing chan struct{}

	failures atomic.Int64

	// mu guards the fields below. No other lock is taken while it is held.
	mu       sync.Mutex
	position position
	// reached is closed and replaced when the mirror reaches a goal, and when an attempt ends.
	reached chan struct{}
	// logged holds the kinds of errors that were logged since the mirror last worked.
	logged map[string]bool
}

// OpenMirror locks the data directory, and makes it a mirror's if it is new. Call it before the member is opened, and
// call Close after the member is closed.
func OpenMirror(ctx context.Context, cfg MirrorConfig) (*Mirror, error) {
	for _, u := range cfg.From.URLs {
		if strings.Contains(u, "@") {
			return nil, errors.New("a URL in --from names a user; use --from-user instead") // The URL may hold a password.
		}
		if _, err := parseURL(u); err != nil {
			return nil, err
		}
	}
	// URLs that were in use are not checked again, because the mirror must also start while its source is in disorder.
	if notes, _ := readNotes(cfg.DataDir); !notes.hasURLs(cfg.From.URLs) && !notes.IsPromoted && !cfg.IsPromoted {
		if err := checkOneCluster(ctx, cfg.From, "--from"); err != nil {
			return nil, err
		}
	}
	dir, err := openMirrorDir(cfg)
	if err != nil {
		return nil, err
	}
	s := &Mirror{
		cfg: cfg, dir: dir, startedAt: cfg.Clock.Now(), logged: map[string]bool{},
		stopping: make(chan struct{}), comparing: make(chan struct{}, 1), reached: make(chan struct{}),
	}
	saved := dir.notes()
	s.session = newSession(s)
	s.session.replayRate = cfg.SnapshotRate
	s.session.batchInterval = batchInterval
	s.session.marks = saved.Marks
	s.position = position{inStepAt: saved.InStepAt, sourceRevision: saved.SourceRevision}
	s.isIncomplete.Store(true)
	s.isPromoted.Store(saved.IsPromoted)
	s.startAdmission()
	return s, nil
}

// Close unlocks the data directory.
func (s *Mirror) Close() error { return s.dir.close() }

// IsIncomplete reports whether the member's keys may be in a state that the source has never had.
func (s *Mirror) IsIncomplete() bool { return s.isIncomplete.Load() }

// IsPromoted reports whether the member has become a store of its own.
func (s *Mirror) IsPromoted() bool { return s.isPromoted.Load() }

// Start makes the member refuse writes, or completes its promotion. Call it when the member is ready, and before it
// serves clients.
func (s *Mirror) Start(ctx context.Context, dst Destination, revisionTime RevisionTimeFunc) error {
	s.dst = dst
	s.to = Endpoint{URLs: []string{"http://mirror"}, dial: dst.Dial}
	s.revisionTime = revisionTime
	if s.IsPromoted() {
		return nil
	}
	if err := s.start(ctx); err != nil {
		return fmt.Errorf("cannot start the mirror in %s: %w", s.cfg.DataDir, err)
	}
	return nil
}

func (s *Mirror) start(ctx context.Context) error {
	isPromoted, err := s.dst.Reserve(ctx)
	if err == nil && !isPromoted && s.dir.notes().PromoteTo > 0 {
		isPromoted, err = s.completePromotion(ctx)
	}
	if err != nil {
		return err
	}
	if isPromoted {
		s.Finished()
		return s.dir.clearWorkDir("")
	}
	// An earlier copy has no source whose users it could wait for, and its owner has chosen to serve it.
	if s.dir.notes().IsEarlier {
		if err := s.dst.AdoptUsers(ctx); err != nil {
			return err
		}
	}
	st, err := s.readDestination(ctx)
	if err != nil {
		return err
	}
	s.isIncomplete.Store(!isComplete(st))
	return s.dir.clearWorkDir(snapshotName(st.GetSource().GetClusterId()))
}

// isComplete reports whether the destination's keys are those that the source had at its revision.
func isComplete(st *migrationpb.StatusResponse) bool {
	return st.GetSource().GetClusterId() != 0 && st.GetHeader().GetRevision() >= max(st.Base, st.GapEnd)
}

// Finished makes Run return, because the migration has ended, and the member takes writes.
func (s *Mirror) Finished() {
	s.isPromoted.Store(true)
	// After a failure the next start learns the same from the member.
	s.note(func(n *mirrorNotes) { n.IsPromoted = true })
	s.stop()
}

func (s *Mirror) stop() { s.stopOnce.Do(func() { close(s.stopping) }) }

// note changes what the mirror keeps across restarts, if it can do without.
func (s *Mirror) note(change func(*mirrorNotes)) {
	if err := s.dir.update(change); err != nil {
		s.logOnce("cannot save the mirror's notes", err)
	}
}

// Run follows the source until lifetime ends, or the member is promoted. It returns ErrRestart, or an error if the first
// source cannot be mirrored. After a promotion it only looks out for the source's return.
//
// REQUIRES: Start has succeeded.
func (s *Mirror) Run(lifetime context.Context) (err error) {
	ctx, cancel := context.WithCancel(lifetime)
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel()
	workers.Go(func() {
		select {
		case <-s.stopping:
			cancel()
		case <-ctx.Done():
		}
	})
	switch {
	case s.IsPromoted():
		s.cfg.Logger.Info("this mirror was promoted, and runs as a member")
		if s.dir.notes().PromoteTo > 0 {
			s.watchForReturn(lifetime)
		}
		return nil
	case s.dir.notes().IsEarlier:
		s.cfg.Logger.Info("serving an earlier copy, which follows no source")
		<-ctx.Done()
	default:
		if s.cfg.CompareEvery > 0 {
			workers.Go(func() { s.compareRegularly(ctx) })
		}
		err = s.followSource(ctx)
		s.notePosition()
	}
	switch {
	case s.IsPromoted():
		return s.dir.clearWorkDir("")
	case s.dir.notes().PromoteTo > 0 || s.dir.notes().MoveTo != "":
		return ErrRestart
	}
	return err
}
