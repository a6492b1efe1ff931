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
	// FirstAbandoned holds one log index for each replica: the first entry that is proven never to have been committed.
	// The index is 0 if there is no such entry.
	FirstAbandoned []uint64
	// NewestEpoch is the highest epoch in the applied state or the raft log of any of this member's replicas.
	NewestEpoch uint64
	// MissingDecision is non-zero if another group has its part of a committed multi-group change, but this member's
	// copy of core's log lacks the decision. The value is the log index where the first such decision belongs. Any
	// entries that the copy has from that index on were never committed.
	MissingDecision uint64
	// Unverified is set if the search for missing decisions is incomplete, because the versions that it needed to
	// compare were compacted.
	Unverified bool
}

// FindAbandoned searches one member's raft logs for abandoned entries: entries that a sequencer logged, but failed to
// commit before it was replaced. --force-new-cluster must discard them, because the next sequencer may have given their
// revisions to other writes. replicas[0] must be core's.
//
// NB: an entry is reported only if there is proof. Lying above the stored commit index is no proof, because that index
// can be out of date after a crash.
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
	// Another group has a completion for the decision at core's index s.lastCompleted, so the cluster committed that
	// decision. If the never-committed tail of core's local log starts at or before that index, the local log lacks the
	// decision. An entry there that looks the same is a different entry.
	if first := s.FirstAbandoned[0]; first > 0 && s.lastCompleted >= first {
		s.noteMismatch(s.lastCompleted)
	}
	return s.Findings, nil
}

// survey holds the evidence that FindAbandoned collects from the logs and states of one member's replicas.
type survey struct {
	Findings
	replicas []StoredReplica
	// firstWrites shows at which revision each sequencer started writing. It holds the first unapplied write for each
	// pair of group and epoch. Completions are left out, because an earlier sequencer may have assigned their
	// revisions.
	firstWrites []loggedWrite
	// decisionID identifies the last multi-group change that core has applied.
	decisionID uint64
	// decision describes the last multi-group change that core has applied. It maps each other group to the revisions
	// that the change writes there.
	decision map[mvcc.GroupID][]int64
	// decidedBy maps a revision to the ID of the committed multi-group change that created it, where that is known.
	decidedBy map[int64]uint64
	// lastCompleted identifies the newest multi-group change that has reached the log or state of a group other than
	// core. It is the index of that change's decision in core's log.
	lastCompleted uint64
	// coreCommitted is an index up to which core's log is known to be committed.
	coreCommitted uint64
	// parts holds the effects of decisions, with one element per decision and affected group. It covers the entries of
	// core's log that are not known to be committed.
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

// noteMismatch records that core's local log lacks the decision that belongs at index id. Only the lowest such index is
// kept. Indexes up to s.coreCommitted are ignored, because the log is known to be correct there.
func (s *survey) noteMismatch(id uint64) {
	if id > s.coreCommitted && (s.MissingDecision == 0 || id < s.MissingDecision) {
		s.MissingDecision = id
	}
}

// checkAppliedCompletion looks up the last multi-group change that store has applied. It records a mismatch if core's
// local log lacks the decision for that change.
func (s *survey) checkAppliedCompletion(ctx context.Context, store *mvcc.Store) (err error) {
	applied := store.Applied()
	part, matches := s.parts[partID{applied.Completed, store.Group()}]
	// A matching log index is not enough if the sequencer has changed since, because the new one may have reused the
	// index for another decision. So check that the store contains this decision's effects.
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
	// completed identifies the last completion that precedes this entry in the group's log. It is the index of the
	// matching decision in core's log.
	completed uint64
	// byGroup holds the revisions at which the entry changes each group's keys. Only a [group.KindDecision] entry
	// changes several groups.
	byGroup map[mvcc.GroupID][]int64
	// revisions holds all revisions that this log entry creates, sorted. It is not empty.
	revisions []int64
}

// readLog scans the unapplied entries of r's raft log, and records its findings in s. It returns the writes that are
// not known to be committed.
//
// REQUIRES: the first call is for core's replica.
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
		// A completion is always safe to keep, because it is written only after core has committed its decision.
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
	// A new sequencer builds on everything that was committed. So cand was never committed if a newer sequencer carried
	// on without it. There are two signs of this. Either the newer sequencer wrote at a revision no higher than cand's.
	// Or cand is a multi-group change, and the newer sequencer wrote to one of its groups without first completing cand
	// there.
	for _, first := range s.firstWrites {
		_, isPart := cand.byGroup[first.group]
		isUncompleted := isPart && first.group != cand.group && first.completed < cand.index
		if first.epoch > cand.epoch && (first.revisions[0] <= highest || isUncompleted) {
			return true, nil
		}
	}
	// A group commits its changes in revision order. So cand was never committed if it jumps ahead of a committed
	// multi-group change. For example, that change has revision 8 and cand has revision 9, but the group's log has no
	// revision 8 before cand.
	if part := s.decision[cand.group]; cand.completed < s.decisionID && len(part) > 0 && part[0] <= highest {
		return true, nil
	}
	// Each revision belongs to only one committed change. So cand was never committed if another change was committed
	// with one of cand's revisions. Check the multi-group changes first.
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
	case applied.Epoch <= w.epoch:
		// Proof can come only from the writes of a sequencer newer than w's, and this store has applied none.
		return false, nil
	case isPart && applied.Completed >= w.index:
		// w is a multi-group change, and this store has applied w or a later such change. So w may well have been
		// committed.
		return false, nil
	case len(part) > 0 && applied.Revision >= part[0]:
		// w should have changed this store at revision part[0], but the store has reached that revision without
		// applying w. Committed changes are never skipped, so w was not committed.
		return true, nil
	}
	for _, revision := range w.revisions {
		if found, err := other.HasChange(ctx, revision); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

// revisionsByGroup decodes the effects of a multi-group change, and returns the revisions that it writes in each group.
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
