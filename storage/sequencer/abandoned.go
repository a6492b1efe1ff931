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
	// FirstAbandoned holds one log index for each replica given to FindAbandoned. The replica's entries from that index
	// on were provably never committed. The index is 0 if there is no such proof.
	FirstAbandoned []uint64
	// NewestEpoch is the highest epoch in the applied state or the raft log of any of this member's replicas.
	NewestEpoch uint64
	// MissingDecision is not 0 if this member has only a part of a committed multi-group change. That happens if
	// another group received its part while core's replica lagged behind.
	//
	// The value is the index at which core's log should have the first such change. The cluster committed the change at
	// that index, so the entries in core's local log from there on were never committed.
	MissingDecision uint64
	// Unverified is set if MissingDecision may have overlooked a missing decision. That happens if a group has applied
	// a multi-group change, but has compacted the revisions needed to compare the change with core's log.
	Unverified bool
}

// FindAbandoned searches one member's raft logs for abandoned entries: entries that were still uncommitted when the
// next epoch began. The next sequencer may have reused their revisions, so --force-new-cluster must not commit them.
// replicas[0] must be core's replica.
//
// NB: it reports an entry only with proof, such as a newer write in another group that reuses the entry's revision (see
// [survey.isAbandoned]). The stored commit index is no proof: after a crash, acknowledged writes can lie above it.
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
	// Some group has its part of a change that core committed at index s.lastCompleted. If this member's entry at that
	// index of core's log is abandoned, then it is a different entry, and the log lacks the committed change. The
	// earlier checks can miss this: they compare only effects, and the two entries may happen to have the same effects.
	if first := s.FirstAbandoned[0]; first > 0 && s.lastCompleted >= first {
		s.noteMismatch(s.lastCompleted)
	}
	return s.Findings, nil
}

// survey holds the evidence that FindAbandoned collects from the logs and states of one member's replicas.
type survey struct {
	Findings
	replicas []StoredReplica
	// firstWrites shows at which revision each epoch started to write in each group's unapplied log. isAbandoned uses
	// it to find reused revisions. Completions do not count, because they can carry an older epoch's revisions.
	firstWrites []loggedWrite
	// decisionID identifies the last multi-group change that core has applied.
	decisionID uint64
	// decision holds the revisions, in each group other than core, of the change that decisionID identifies. A change
	// is a batch of requests, so it can have several revisions.
	decision map[mvcc.GroupID][]int64
	// decidedBy maps revisions to the IDs of the committed multi-group changes that own them. If a log entry has such a
	// revision but does not belong to the owning change, the entry was never committed. The map is filled from core's
	// last applied change, and from the completions in the other groups' unapplied logs.
	decidedBy map[int64]uint64
	// lastCompleted is the ID of the newest multi-group change that has a part logged or applied in a group other than
	// core. A change's ID is its index in core's log.
	lastCompleted uint64
	// coreCommitted is an index up to which core's log is known to be committed.
	coreCommitted uint64
	// parts holds the possibly uncommitted decisions in core's log, split into one part for each affected group other
	// than core. The parts are compared with the effects that those groups really received.
	parts map[partID]loggedPart
}

// partID identifies the effects of one multi-group change on one group other than core.
type partID struct {
	decision uint64
	group    mvcc.GroupID
}

// loggedPart holds one group's share of the effects of a multi-group change. epoch is the epoch of the core entry that
// decides the change.
type loggedPart struct {
	epoch   uint64
	effects []byte
}

// noteCoreEntry records an unapplied entry of core's log. If the entry is a decision that might not be committed,
// noteCoreEntry saves the decision's effects for each other group, to be compared with that group's log and state.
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

// checkAppliedCompletion checks that core's log contains the last multi-group change that the store has applied. If
// core's log lacks that change, this member has only a part of the change, and s.MissingDecision is set.
func (s *survey) checkAppliedCompletion(ctx context.Context, store *mvcc.Store) (err error) {
	applied := store.Applied()
	part, matches := s.parts[partID{applied.Completed, store.Group()}]
	// Finding a decision at index applied.Completed of core's log does not prove that the group has applied that
	// decision. A newer sequencer may have committed a different decision at that index. So check that the group has
	// applied the logged decision's effects.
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
		// A completion applies one group's part of a multi-group change. It is never abandoned, because it is proposed
		// only after core has committed the decision. This holds even if the decision is from an older epoch.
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
	// Had cand been committed, every newer epoch would have applied cand in all groups that cand changes, and then
	// continued above cand's revisions. So cand is abandoned if a newer epoch's first write meets either condition:
	//   - The write starts at or below cand's highest revision.
	//   - The write is in another group that cand changes, and does not come after that group's part of cand.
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
		// This group has completed multi-group changes up to w or beyond. So it may have applied its part of w, and
		// proves nothing against w.
		return false, nil
	case len(part) > 0 && applied.Revision >= part[0]:
		// This group has reached the first revision of its part of w, but has not applied that part. A group applies
		// revisions in order, so w was not committed.
		return true, nil
	}
	for _, revision := range w.revisions {
		if found, err := other.HasChange(ctx, revision); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// revisionsByGroup returns the revisions that a multi-group change creates in each group other than core. Its argument
// is the encoded effects on those groups, as stored in a [group.KindDecision] entry.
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
