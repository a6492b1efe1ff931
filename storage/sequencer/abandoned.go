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
	// FirstAbandoned holds, for each replica, the log index from which entries were provably never committed, or 0.
	FirstAbandoned []uint64
	// NewestEpoch is the highest epoch in the applied state or the raft log of any of this member's replicas.
	NewestEpoch uint64
	// MissingDecision is the index of the first committed decision that core's local log lacks, or 0. A completion in
	// another group reveals such a decision. Core's local entries from that index on were never committed.
	MissingDecision uint64
	// Unverified is set if a compaction prevented a check, so that a missing decision may have been overlooked.
	Unverified bool
}

// FindAbandoned searches one member's raft logs for entries that were still uncommitted when the next epoch began.
// Their revisions may have been reused, so --force-new-cluster must not commit them. replicas[0] must be core's.
//
// NB: it reports only entries that are provably abandoned. An entry above the stored commit index may still have been
// acknowledged before a crash.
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
	// The committed decision at s.lastCompleted is missing if core's local entry at that index is abandoned. This holds
	// even if both have the same effects.
	if first := s.FirstAbandoned[0]; first > 0 && s.lastCompleted >= first {
		s.noteMismatch(s.lastCompleted)
	}
	return s.Findings, nil
}

// survey holds the evidence that FindAbandoned collects from the logs and states of one member's replicas.
type survey struct {
	Findings
	replicas []StoredReplica
	// firstWrites holds each epoch's first write in each group's unapplied log. Completions do not count, because they
	// can carry an older epoch's revisions.
	firstWrites []loggedWrite
	// decisionID identifies the last multi-group change that core has applied.
	decisionID uint64
	// decision holds the revisions that the change with decisionID has in each group other than core.
	decision map[mvcc.GroupID][]int64
	// decidedBy maps revisions to the IDs of the committed decisions that are known to own them.
	decidedBy map[int64]uint64
	// lastCompleted is the ID of the newest decision with a logged or applied completion. A decision's ID is its index
	// in core's log.
	lastCompleted uint64
	// coreCommitted is an index up to which core's log is known to be committed.
	coreCommitted uint64
	// parts holds the possibly uncommitted decisions in core's log, split by group.
	parts map[partID]loggedPart
}

// partID identifies the effects of one multi-group change on one group other than core.
type partID struct {
	decision uint64
	group    mvcc.GroupID
}

// loggedPart holds a decision's epoch, and its effects on one group.
type loggedPart struct {
	epoch   uint64
	effects []byte
}

// noteCoreEntry records an unapplied entry of core's log.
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

// noteMismatch records that a group's completion of decision id has no matching entry in core's log.
func (s *survey) noteMismatch(id uint64) {
	if id > s.coreCommitted && (s.MissingDecision == 0 || id < s.MissingDecision) {
		s.MissingDecision = id
	}
}

// checkAppliedCompletion checks that core's log has the decision that the store last completed.
func (s *survey) checkAppliedCompletion(ctx context.Context, store *mvcc.Store) (err error) {
	applied := store.Applied()
	part, matches := s.parts[partID{applied.Completed, store.Group()}]
	// A newer sequencer may have committed a different decision at the same index, so compare the effects.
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
	// completed is the ID of the last multi-group change that the group's log completes before this entry.
	completed uint64
	// byGroup holds the revisions at which the entry changes each group's keys. Only a [group.KindDecision] entry
	// changes several groups.
	byGroup map[mvcc.GroupID][]int64
	// revisions holds all revisions that this log entry creates, sorted. It is not empty.
	revisions []int64
}

// readLog adds the unapplied entries of a replica's raft log to the survey. It returns the writes that might be
// uncommitted.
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
		// A completion is never abandoned, because its decision is already committed.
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

// isAbandoned reports whether the member's replicas prove that the candidate entry was never committed
// (docs/protocol.md, 8).
func (s *survey) isAbandoned(ctx context.Context, cand loggedWrite) (bool, error) {
	highest := cand.revisions[len(cand.revisions)-1]
	// cand is abandoned if a newer epoch has ignored it. An epoch uses only revisions above all committed ones. It also
	// completes any committed decision in a group before it writes there.
	for _, first := range s.firstWrites {
		_, isPart := cand.byGroup[first.group]
		isUncompleted := isPart && first.group != cand.group && first.completed < cand.index
		if first.epoch > cand.epoch && (first.revisions[0] <= highest || isUncompleted) {
			return true, nil
		}
	}
	// cand is abandoned if it would make its group apply revisions out of order. For example, cand writes revision 9,
	// but the group has yet to log its part of a committed multi-group change at revision 8.
	if part := s.decision[cand.group]; cand.completed < s.decisionID && len(part) > 0 && part[0] <= highest {
		return true, nil
	}
	// cand is abandoned if it shares a revision with a different, committed multi-group change. Committed changes never
	// share a revision.
	for _, revision := range cand.revisions {
		if id, decided := s.decidedBy[revision]; decided && (cand.group != mvcc.CoreGroup || id != cand.index) {
			return true, nil
		}
	}
	for _, r := range s.replicas {
		if conflicts, err := cand.conflictsWith(ctx, r.Store); conflicts || err != nil {
			return conflicts, err
		}
	}
	return false, nil
}

// conflictsWith reports whether the given store contains proof that the log entry w was not committed.
func (w loggedWrite) conflictsWith(ctx context.Context, other *mvcc.Store) (bool, error) {
	applied := other.Applied()
	part, isPart := w.byGroup[other.Group()]
	switch {
	case applied.Epoch <= w.epoch: // No conflict: only a later sequencer could have reused w's revisions.
		return false, nil
	case isPart && applied.Completed >= w.index:
		// The group may have applied its part of w, so it proves nothing.
		return false, nil
	case len(part) > 0 && applied.Revision >= part[0]:
		// The group has skipped its part of w, so w was not committed.
		return true, nil
	}
	for _, revision := range w.revisions {
		if found, err := other.HasChange(ctx, revision); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// revisionsByGroup returns the revisions, by group, in a result of encodeEffects.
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
