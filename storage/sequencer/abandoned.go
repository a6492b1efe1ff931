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
	// MissingDecision is the ID of the first multi-group change whose decision is missing from core's log, although
	// another group has logged or applied its part of the change. It is 0 if no decision is missing.
	//
	// The ID is the index that the decision should have in core's log. Any entries that this member has in core's log
	// at or after that index were never committed.
	MissingDecision uint64
	// Unverified is set if FindAbandoned could not check a multi-group change, because a group has already compacted
	// the revisions that the check needs. The change's entry in core's log might never have been committed.
	Unverified bool
}

// FindAbandoned searches one member's raft logs for abandoned entries: entries that were still uncommitted when the
// next epoch began. The next sequencer may have reused their revisions, so --force-new-cluster must not commit them.
// replicas[0] must be core's replica.
//
// NB: FindAbandoned reports an entry only if another group's data proves that it was never committed (see
// [survey.isAbandoned]). An index above the stored commit index is no proof, because a crash can leave the commit
// index behind acknowledged writes.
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
	// A completion proves that a decision was committed at a certain index of core's log. If this member's entry at
	// that index is abandoned, then its log lacks the real decision. Comparing effects cannot always detect this case,
	// because the abandoned entry may have the same effects as the real decision.
	if first := s.FirstAbandoned[0]; first > 0 && s.lastCompleted >= first {
		s.noteMismatch(s.lastCompleted)
	}
	return s.Findings, nil
}

// survey holds the evidence that FindAbandoned collects from the logs and states of one member's replicas.
type survey struct {
	Findings
	replicas []StoredReplica
	// firstWrites holds, for each group and epoch, the first unapplied log entry that creates revisions. Entries of
	// kind [group.KindCompletion] are ignored.
	firstWrites []loggedWrite
	// decisionID identifies the last multi-group change that core has applied.
	decisionID uint64
	// decision holds the revisions of the last multi-group change that core has applied, for each group other than
	// core.
	decision map[mvcc.GroupID][]int64
	// decidedBy maps a revision to the ID of the committed multi-group change that created it. The map covers:
	//   - the last multi-group change that core has applied
	//   - the multi-group changes that another group has logged but not yet applied
	decidedBy map[int64]uint64
	// lastCompleted is the ID of the newest multi-group change that has a completion entry in some group, whether
	// applied or only logged. A change's ID is the index of its decision entry in core's log.
	lastCompleted uint64
	// coreCommitted is an index up to which core's log is known to be committed.
	coreCommitted uint64
	// parts holds the effects of multi-group changes, with one element for each change and group. It covers only the
	// entries of core's log that are not known to be committed.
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

// checkAppliedCompletion takes the last multi-group change that the given store has applied, and checks that core's log
// has the matching decision. It records a mismatch in s.MissingDecision.
func (s *survey) checkAppliedCompletion(ctx context.Context, store *mvcc.Store) (err error) {
	applied := store.Applied()
	part, matches := s.parts[partID{applied.Completed, store.Group()}]
	// A matching ID is not enough, because the ID is only an index in core's log. A newer sequencer may have logged
	// another multi-group change at that index. So also check that the group has applied the expected effects.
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
	// byGroup holds the entry's revisions in each group that it changes. Only the entry that decides a multi-group
	// change ([group.KindDecision]) has revisions in several groups.
	byGroup map[mvcc.GroupID][]int64
	// revisions holds all revisions that this log entry creates, sorted. It is not empty.
	revisions []int64
}

// readLog adds the unapplied entries of a replica's raft log to the survey. It returns the writes that are not known to
// be committed. It never returns a completion, because core has already committed that multi-group change.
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
	// A new epoch completes all committed multi-group changes before it writes, and its writes get higher revisions. So
	// the first write of a newer epoch proves that the candidate was not committed, in either of two cases:
	//   - The write's first revision is not above all of the candidate's revisions.
	//   - The candidate is a multi-group change with a part in the write's group, but that group logged the write
	//     without completing the part first.
	for _, first := range s.firstWrites {
		_, isPart := cand.byGroup[first.group]
		isUncompleted := isPart && first.group != cand.group && first.completed < cand.index
		if first.epoch > cand.epoch && (first.revisions[0] <= highest || isUncompleted) {
			return true, nil
		}
	}
	// Compare the candidate with the last multi-group change that core has applied. If a group logged the candidate
	// before completing that change, it would apply the candidate first. A group applies revisions in increasing order.
	// So if such a candidate was committed, its revisions are below those of the group's part of the change.
	if part := s.decision[cand.group]; cand.completed < s.decisionID && len(part) > 0 && part[0] <= highest {
		return true, nil
	}
	// No two committed changes share a revision. So the candidate was not committed if a committed multi-group change
	// has one of its revisions. The exception is a candidate that is itself the decision of that change.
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
		// No conflict: w is a multi-group write, and this group may have applied its part of w.
		return false, nil
	case len(part) > 0 && applied.Revision >= part[0]:
		// The other group has reached the revision at which its part of the log entry w begins, but has not applied
		// that part. So w was not committed.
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
