package sequencer

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

// Config configures a Sequencer. All fields are required unless noted.
type Config struct {
	Line *revline.Line
	// Core is the applied state of the core group.
	Core *mvcc.Store
	// MultiGroup evaluates the requests that concern several groups.
	MultiGroup *evaluate.MultiGroup
	Logger     *slog.Logger
	// OnEpochBegin is an optional callback for the start of an epoch. It must not block, and must not call the
	// Sequencer.
	OnEpochBegin func(epoch uint64)
	// OnEpochEnd is an optional callback for the end of an epoch. It must not block, and must not call the Sequencer.
	OnEpochEnd func()
	// Fatal is called on an unrecoverable error.
	Fatal func(error)
	// Traced is set if the contexts of requests may carry a tracing.Request.
	Traced bool
	// Clock, if set, measures how long multi-group requests hold up their groups.
	Clock clock.Clock
	// Go runs a function on a new goroutine. It defaults to the go statement; simulations replace
	// it.
	Go func(func())
	// GoEvaluate starts the evaluation of a batch of multi-group requests on a new goroutine. It defaults to Config.Go.
	GoEvaluate func(func())
}

// Sequencer performs the sequencer role for this member. Its methods may be called concurrently.
type Sequencer struct {
	cfg Config
	// groups lists the raft groups in the order of [revline.Config.Groups], with core first. Start sets it.
	groups []*group.Group
	// all is the set of all groups.
	all mvcc.GroupSet

	// mu guards the fields below. Code that holds mu may take the locks of the [revline.Line] and of the groups'
	// inboxes.
	mu sync.Mutex
	// epoch is this member's epoch, or 0. It is set when the member starts taking over as the sequencer, before the
	// member can serve requests.
	epoch uint64
	begun bool
	// fenced is the set of groups that have applied the epoch's first entry, the fence.
	fenced mvcc.GroupSet
	// completed[i] is the ID of the last multi-group change that groups[i] applied before this epoch's fence.
	// [Sequencer.Fenced] sets it.
	completed []uint64
	// pendingCompletions counts the groups that have yet to apply their part of the last multi-group change.
	pendingCompletions int
	// completionsProposed is set once this sequencer has proposed all entries needed to finish its predecessor's last
	// multi-group change. Until then, pendingCompletions is not valid.
	completionsProposed bool
	queue               []*call
	round               *round
	// evaluating is set while a goroutine evaluates a batch of multi-group requests. That goroutine can outlive the
	// epoch that started it.
	evaluating bool

	hasRecovered atomic.Bool
	counts       counts
}

// New returns a Sequencer. The caller must call [Sequencer.Start] before any other method.
func New(cfg Config) *Sequencer {
	if cfg.Go == nil {
		cfg.Go = func(f func()) { go f() }
	}
	if cfg.GoEvaluate == nil {
		cfg.GoEvaluate = cfg.Go
	}
	return &Sequencer{cfg: cfg}
}

// Start gives the Sequencer its groups, in the order of [revline.Config.Groups].
func (s *Sequencer) Start(groups []*group.Group) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.groups = groups
	for _, g := range groups {
		s.all = s.all.With(g.ID())
	}
	s.completed = make([]uint64, len(groups))
}

// Epoch returns this member's epoch, or 0 if the member is not the sequencer. It also reports whether the epoch has
// begun, which means that the member has finished taking over and assigns revisions.
func (s *Sequencer) Epoch() (epoch uint64, begun bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.epoch, s.begun
}

// SetLeaderTerm records that this member leads core in the given term, and has applied all entries of earlier terms. A
// term of 0 means that it no longer leads.
func (s *Sequencer) SetLeaderTerm(term uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if term == s.epoch {
		return
	}
	s.endLocked()
	if term == 0 {
		return
	}
	s.epoch = term
	for _, g := range s.groups {
		g.Fence(term)
	}
}

// Fenced records that s.groups[i] has applied the fence of the given epoch. lastCompleted is the ID of the last
// decision that the group has completed.
func (s *Sequencer) Fenced(i int, epoch, lastCompleted uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.epoch == 0 || epoch < s.epoch:
		return
	case epoch > s.epoch:
		s.cfg.Logger.Info("another member has become the sequencer", "epoch", s.epoch, "other", epoch)
		s.endLocked()
		return
	case s.begun:
		return
	}
	s.completed[i] = lastCompleted
	s.fenced = s.fenced.With(s.groups[i].ID())
	if s.fenced == s.all {
		s.completeLocked()
	}
}

// completeLocked proposes the missing completions of core's last decision. A new sequencer serves requests only after
// these completions are applied.
func (s *Sequencer) completeLocked() {
	id, effects, err := readDecision(s.cfg.Core)
	if err != nil {
		s.cfg.Fatal(fmt.Errorf("sequencer: cannot read the last multi-group change: %w", err))
		return
	}
	epoch := s.epoch
	for _, p := range effects {
		i := s.groupIndex(p.Group)
		if i < 0 {
			s.cfg.Fatal(fmt.Errorf("sequencer: multi-group change %d refers to raft group %d, which does not exist", id, p.Group))
			return
		}
		if s.completed[i] >= id {
			continue
		}
		s.pendingCompletions++
		s.hasRecovered.Store(true)
		s.groups[i].Submit(epoch, group.KindCompletion, id, p.Effects, nil, func(uint64) {
			s.mu.Lock()
			defer s.mu.Unlock()
			if s.epoch == epoch {
				s.pendingCompletions--
				s.maybeBeginLocked()
			}
		})
	}
	s.completionsProposed = true
	s.maybeBeginLocked()
}

// HasRecovered reports whether s has ever had to finish a multi-group change of an earlier epoch.
func (s *Sequencer) HasRecovered() bool { return s.hasRecovered.Load() }

func (s *Sequencer) groupIndex(id mvcc.GroupID) int {
	return slices.IndexFunc(s.groups, func(g *group.Group) bool { return g.ID() == id })
}

func (s *Sequencer) maybeBeginLocked() {
	if s.pendingCompletions > 0 || s.begun || s.evaluating {
		return
	}
	if !s.cfg.Line.Begin(s.epoch) {
		// Another sequencer has taken over. [Sequencer.Fenced] will clean up.
		return
	}
	s.begun = true
	s.counts.begun.Add(1)
	for _, g := range s.groups {
		g.Begin(s.epoch)
	}
	s.cfg.Logger.Info("this member is the sequencer", "epoch", s.epoch, "revision", s.cfg.Line.Current())
	if s.cfg.OnEpochBegin != nil {
		s.cfg.OnEpochBegin(s.epoch)
	}
	s.maybeStartRoundLocked()
}

// End ends the epoch, if there is one.
func (s *Sequencer) End() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLocked()
}

func (s *Sequencer) endLocked() {
	if s.epoch == 0 {
		return
	}
	for _, g := range s.groups {
		g.End()
	}
	s.cfg.Line.End()
	if s.begun && s.cfg.OnEpochEnd != nil {
		s.cfg.OnEpochEnd()
	}
	s.epoch = 0
	s.begun = false
	s.fenced = 0
	s.pendingCompletions = 0
	s.completionsProposed = false
	for _, c := range s.queue {
		c.fail(group.ErrNotSequencer)
	}
	s.queue = nil
	if s.round != nil {
		s.noteReleaseLocked(s.round)
		s.round.fail(group.ErrLeaderChanged)
		s.round = nil
	}
}

// ReadPoint prepares a linearizable read of the given groups (docs/protocol.md, 5). It calls fn with the revision to
// read at, and the log indexes that must be applied first. If this member is not the sequencer, fn gets
// [group.ErrNotSequencer].
func (s *Sequencer) ReadPoint(groups mvcc.GroupSet, fn func(revline.Point, error)) {
	s.ReadPointFor(Follower{}, groups, fn)
}

// Follower is a member that asks for a read point, and its term in core at a moment after the read began.
type Follower struct{ ID, Term uint64 }

// ReadPointFor is like ReadPoint, for a read of another member. If the two members form a quorum, it asks no others.
func (s *Sequencer) ReadPointFor(f Follower, groups mvcc.GroupSet, fn func(revline.Point, error)) {
	epoch, begun := s.Epoch()
	if !begun {
		fn(revline.Point{}, group.ErrNotSequencer)
		return
	}
	s.counts.readPoints.Add(1)
	// The current revision covers every write that was acknowledged before this call, unless another sequencer has
	// taken over. To rule out a takeover, read the revision first, and then confirm that this member still leads core.
	revision := s.cfg.Line.Current()
	confirm := s.groups[0].ConfirmLeadership
	if f.Term == epoch && s.groups[0].IsConfirmedBy(f.ID, f.Term) {
		confirm = func(answer func(error)) { answer(nil) }
	}
	confirm(func(err error) {
		if err != nil {
			fn(revline.Point{}, err)
			return
		}
		s.cfg.Line.WhenSettled(epoch, groups, revision, func(p revline.Point, err error) {
			if err != nil {
				err = group.ErrNotSequencer
			}
			fn(p, err)
		})
	})
}
