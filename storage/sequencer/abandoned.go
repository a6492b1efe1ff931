package sequencer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// StoredReplica is a replica that has not been opened yet.
type StoredReplica struct {
	Log interface {
		EachUnapplied(*mvcc.Store, func(group.Unapplied) error) error
	}
	Store *mvcc.Store
}

// Findings is the result of [FindAbandoned].
type Findings struct {
	// FirstAbandoned holds the index of each replica's first abandoned entry, or 0 if none is found. No entry from that
	// index on was ever committed.
	FirstAbandoned []uint64
	// NewestEpoch is the highest epoch in the applied state or the raft log of any of this member's replicas.
	NewestEpoch uint64
	// MissingDecision is the ID of the first decision (a multi-group change) that core's log lacks, although another
	// group has logged or applied its part. It is 0 if there is none.
	//
	// A decision's ID is its index in core's log. If MissingDecision is not 0, the local entries of core's log from
	// that index on were never committed.
	MissingDecision uint64
	// Unverified is set if FindAbandoned could not tell whether a multi-group change in core's log is abandoned (was
	// never committed). The check needs revisions that another group has already compacted.
	Unverified bool
}

// FindAbandoned searches the logs of one member for abandoned entries. An entry is abandoned if it was not committed
// before the next epoch's fence, the entry that starts that epoch. The next sequencer may reuse the entry's revisions,
// so --force-new-cluster must not commit it. replicas[0] must be core's replica.
//
// NB: an entry counts as abandoned only if another group proves it (see [survey.isAbandoned]). The stored commit index
// proves nothing, because a crash can leave it below acknowledged writes.
func FindAbandoned(ctx context.Context, replicas []StoredReplica) (Findings, error) {
	s := survey{
		replicas: replicas, decidedBy: map[int64]uint64{},
		coreCommitted: replicas[0].Store.Applied().Index, parts: map[partID]loggedPart{},
	}
	id, others, err := replicas[0].Store.Decision()
	if err != nil {
		return Findings{}, err
	}
	s.decisionID = id
	if s.decision, err = revisionsByGroup(others); err != nil {
		return Findings{}, err
	}
	for _, revisions := range s.decision {
		s.noteDecided(id, revisions)
	}
	candidates := make([][]loggedWrite, len(replicas))
	for i, r := range replicas {
		if candidates[i], err = s.readLog(r); err != nil {
			return Findings{}, fmt.Errorf("sequencer: cannot read the log of raft group %d: %w", r.Store.Group(), err)
		}
		if err := s.checkAppliedCompletion(ctx, r.Store); err != nil {
			return Findings{}, fmt.Errorf("sequencer: cannot read the state of raft group %d: %w", r.Store.Group(), err)
		}
	}
	s.FirstAbandoned = make([]uint64, len(replicas))
	for i, writes := range candidates {
		for _, w := range writes {
			abandoned, err := s.isAbandoned(ctx, w)
			if err != nil {
				return Findings{}, err
			}
			if abandoned {
				s.FirstAbandoned[i] = w.index
				break
			}
		}
	}
	// Core's log entries from index first on were never committed. If another group has logged or applied its part of a
	// multi-group change that was decided at such an index, core's log lacks the committed decision. The earlier checks
	// can miss this, because the committed and the uncommitted entry may have the same index and effects.
	if first := s.FirstAbandoned[0]; first > 0 && s.lastCompleted >= first {
		s.noteMismatch(s.lastCompleted)
	}
	return s.Findings, nil
}

// survey holds the evidence that FindAbandoned collects from the logs and states of one member's replicas.
type survey struct {
	Findings
	replicas []StoredReplica
	// firstWrites holds, for each group and epoch, the first unapplied log entry that creates revisions. Entries that
	// carry out a group's part of a multi-group change do not count.
	firstWrites []loggedWrite
	// decisionID identifies the last multi-group change that core has applied.
	decisionID uint64
	// decision holds the revisions that the multi-group change decisionID creates in each group other than core.
	decision map[mvcc.GroupID][]int64
	// decidedBy maps a revision to the ID of the committed multi-group change that created it. It covers the last such
	// change that core has applied, and those that another group has logged but not yet applied.
	decidedBy map[int64]uint64
	// lastCompleted is the highest ID of a multi-group change whose completion entry any group has applied or logged.
	// The ID is the index of the change's decision entry in core's log.
	lastCompleted uint64
	// coreCommitted is an index up to which core's log is known to be committed.
	coreCommitted uint64
	// parts holds the effects of the multi-group changes in core's log, keyed by change and group. It omits the changes
	// that are known to be committed.
	parts map[partID]loggedPart
}

// partID identifies a part of a multi-group change. A part is the change's effects on one group other than core.
type partID struct {
	decision uint64
	group    mvcc.GroupID
}

// loggedPart holds the effects of a multi-group change on one group, and the epoch of the core entry that decides the
// change.
type loggedPart struct {
	epoch   uint64
	effects []byte
}

// noteCoreEntry records an unapplied entry of the core group's log. A committed entry advances s.coreCommitted. If an
// uncommitted entry decides a multi-group change, its effects on the other groups are saved in s.parts.
func (s *survey) noteCoreEntry(e group.Unapplied) error {
	if e.Committed {
		s.coreCommitted = e.Index
		return nil
	}
	parts, err := decodeEffects(bytes.Clone(e.Others))
	for _, p := range parts {
		s.parts[partID{e.Index, p.Group}] = loggedPart{e.Epoch, p.Effects}
	}
	return err
}

// noteMismatch records that a group has logged or applied its part of the multi-group change id, but core's log has no
// matching entry.
func (s *survey) noteMismatch(id uint64) {
	if id > s.coreCommitted && (s.MissingDecision == 0 || id < s.MissingDecision) {
		s.MissingDecision = id
	}
}

// checkAppliedCompletion checks that core's log has the last multi-group change that a group has applied. A mismatch is
// recorded in s.MissingDecision.
func (s *survey) checkAppliedCompletion(ctx context.Context, store *mvcc.Store) (err error) {
	applied := store.Applied()
	part, matches := s.parts[partID{applied.Completed, store.Group()}]
	// The group may have applied a different multi-group change, which a newer sequencer logged at the same index of
	// core's log. So also check that the group has applied the expected effects.
	if matches && applied.Epoch > part.epoch {
		matches, err = store.HasApplied(ctx, part.effects)
	}
	switch {
	case errors.Is(err, mvcc.ErrCompacted):
		s.Unverified = true
	case err != nil:
		return err
	case !matches:
		s.noteMismatch(applied.Completed)
	}
	return nil
}

func (s *survey) noteDecided(id uint64, revisions []int64) {
	for _, revision := range revisions {
		s.decidedBy[revision] = id
	}
}

// loggedWrite is a raft log entry that creates revisions and has not been applied.
type loggedWrite struct {
	group        mvcc.GroupID
	index, epoch uint64
	// completed is the ID of the last multi-group change that the group's log carries out before this write.
	completed uint64
	// byGroup holds the entry's revisions in each group that it changes. Only the entry that decides a multi-group
	// change ([group.KindDecision]) has revisions in several groups.
	byGroup map[mvcc.GroupID][]int64
	// revisions holds all revisions that this log entry creates, sorted. It is not empty.
	revisions []int64
}

// readLog records in s the facts from the unapplied entries of r's raft log. It returns the entries that create
// revisions and are not known to be committed, except for completions of multi-group changes.
//
// REQUIRES: core's log is read first.
func (s *survey) readLog(r StoredReplica) (uncommitted []loggedWrite, _ error) {
	applied := r.Store.Applied()
	completed, lastWriteEpoch := applied.Completed, uint64(0)
	s.NewestEpoch = max(s.NewestEpoch, applied.Epoch)
	err := r.Log.EachUnapplied(r.Store, func(e group.Unapplied) error {
		s.NewestEpoch = max(s.NewestEpoch, e.Epoch)
		if r.Store.Group() == mvcc.CoreGroup {
			if err := s.noteCoreEntry(e); err != nil {
				return err
			}
		}
		own, err := mvcc.RevisionsOf(e.Effects)
		if err != nil {
			return err
		}
		// An entry that carries out a group's part of a multi-group change is never abandoned: it is proposed only
		// after core has committed the change. Core's entry may be from an older epoch.
		if e.Kind == group.KindCompletion {
			completed = max(completed, e.Completes)
			s.noteDecided(e.Completes, own)
			if !bytes.Equal(e.Effects, s.parts[partID{e.Completes, r.Store.Group()}].effects) {
				s.noteMismatch(e.Completes)
			}
			return nil
		}
		w := loggedWrite{group: r.Store.Group(), index: e.Index, epoch: e.Epoch, completed: completed}
		if w.byGroup, err = revisionsByGroup(e.Others); err != nil {
			return err
		}
		w.byGroup[w.group] = own
		for _, revisions := range w.byGroup {
			w.revisions = append(w.revisions, revisions...)
		}
		if len(w.revisions) == 0 {
			return nil
		}
		slices.Sort(w.revisions)
		if w.epoch > lastWriteEpoch {
			s.firstWrites, lastWriteEpoch = append(s.firstWrites, w), w.epoch
		}
		if !e.Committed {
			uncommitted = append(uncommitted, w)
		}
		return nil
	})
	s.lastCompleted = max(s.lastCompleted, completed)
	return uncommitted, err
}

// isAbandoned reports whether the member's replicas prove that the log entry w was never committed
// (docs/protocol.md, 8).
func (s *survey) isAbandoned(ctx context.Context, w loggedWrite) (bool, error) {
	highest := w.revisions[len(w.revisions)-1]
	// A new epoch first completes all committed multi-group changes, and then hands out higher revisions. So the log
	// entry w was not committed if a newer epoch has logged a write that either:
	//   - has a revision at or below w's highest revision, or
	//   - is in another group that w changes, and is not preceded there by the completion of w.
	for _, first := range s.firstWrites {
		_, isPart := w.byGroup[first.group]
		isUncompleted := isPart && first.group != w.group && first.completed < w.index
		if first.epoch > w.epoch && (first.revisions[0] <= highest || isUncompleted) {
			return true, nil
		}
	}
	// A group applies revisions in increasing order. due holds the revisions that core's last applied multi-group
	// change has in w's group. If w precedes that change in the group's log, all of w's revisions must be lower than
	// those. If they are not, w was never committed.
	if due := s.decision[w.group]; w.completed < s.decisionID && len(due) > 0 && due[0] <= highest {
		return true, nil
	}
	// Revisions are unique. So entry w was not committed if a committed multi-group change has one of w's revisions.
	// The exception is that w itself is the change's decision: the entry at index id of core's log.
	for _, revision := range w.revisions {
		if id, decided := s.decidedBy[revision]; decided && (w.group != mvcc.CoreGroup || id != w.index) {
			return true, nil
		}
	}
	for _, r := range s.replicas {
		if conflicts, err := w.conflictsWith(ctx, r.Store); conflicts || err != nil {
			return conflicts, err
		}
	}
	return false, nil
}

// conflictsWith reports whether the changes applied to a group's store prove that the log entry w was not committed.
func (w loggedWrite) conflictsWith(ctx context.Context, other *mvcc.Store) (bool, error) {
	applied := other.Applied()
	part, isPart := w.byGroup[other.Group()]
	switch {
	case applied.Epoch <= w.epoch: // No conflict: only a later sequencer could have reused w's revisions.
		return false, nil
	case isPart && applied.Completed >= w.index:
		// The other group may have applied its part of the multi-group write w.
		return false, nil
	case len(part) > 0 && applied.Revision >= part[0]:
		// The group has reached the first revision that w has for it, without applying w.
		return true, nil
	}
	for _, revision := range w.revisions {
		if found, err := other.HasChange(ctx, revision); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// revisionsByGroup returns the revisions that a multi-group change creates in each group other than core. encoded holds
// the change's effects on those groups, as stored in a [group.KindDecision] entry.
func revisionsByGroup(encoded []byte) (map[mvcc.GroupID][]int64, error) {
	effects, err := decodeEffects(encoded)
	if err != nil {
		return nil, err
	}
	byGroup := map[mvcc.GroupID][]int64{}
	for _, e := range effects {
		if byGroup[e.Group], err = mvcc.RevisionsOf(e.Effects); err != nil {
			return nil, err
		}
	}
	return byGroup, nil
}
