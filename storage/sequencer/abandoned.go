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

// StoredReplica gives access to the log and the state of a replica that is not running yet.
type StoredReplica struct {
	Log interface {
		EachUnapplied(*mvcc.Store, func(group.Unapplied) error) error
	}
	Store *mvcc.Store
}

// Findings is the result of [FindAbandoned].
type Findings struct {
	// FirstAbandoned holds the index of the first abandoned entry in each group's log, or 0 if none was found. An entry
	// is abandoned if the cluster provably never committed it.
	FirstAbandoned []uint64
	// NewestEpoch is the highest epoch in the applied state or the raft log of any of this member's replicas.
	NewestEpoch uint64
	// MissingDecision is the log index of the first committed decision that this member lacks, or 0 if none was found.
	// Any entries that this member has in core's log from that index on were never committed.
	MissingDecision uint64
	// Unverified is set if the search for missing decisions is incomplete. This happens when the search needs revisions
	// that have been compacted.
	Unverified bool
}

// FindAbandoned searches one member's raft logs for abandoned entries: entries that a former sequencer logged, but that
// were never committed. --force-new-cluster must discard them, because the next sequencer may have given their
// revisions to other writes. replicas[0] must be core's.
//
// NB: an entry is reported only if there is proof that it was abandoned. Even an entry above the stored commit index
// might have been committed, because that index can be stale after a crash.
func FindAbandoned(ctx context.Context, replicas []StoredReplica) (Findings, error) {
	ev := evidence{
		replicas: replicas, decidedBy: map[int64]uint64{},
		coreCommitted: replicas[0].Store.Applied().Index, parts: map[partID]loggedPart{},
	}
	id, others, err := replicas[0].Store.Decision()
	if err != nil {
		return Findings{}, err
	}
	ev.decisionID = id
	if ev.decision, err = revisionsByGroup(others); err != nil {
		return Findings{}, err
	}
	for _, revisions := range ev.decision {
		ev.noteDecided(id, revisions)
	}
	candidates := make([][]loggedWrite, len(replicas))
	for i, r := range replicas {
		if candidates[i], err = ev.readLog(r); err != nil {
			return Findings{}, fmt.Errorf("sequencer: cannot read the log of raft group %d: %w", r.Store.Group(), err)
		}
		if err := ev.checkAppliedCompletion(ctx, r.Store); err != nil {
			return Findings{}, fmt.Errorf("sequencer: cannot read the state of raft group %d: %w", r.Store.Group(), err)
		}
	}
	ev.FirstAbandoned = make([]uint64, len(replicas))
	for i, writes := range candidates {
		for _, w := range writes {
			abandoned, err := ev.isAbandoned(ctx, w)
			if err != nil {
				return Findings{}, err
			}
			if abandoned {
				ev.FirstAbandoned[i] = w.index
				break
			}
		}
	}
	// Core's log will be cut off at its first abandoned entry. If another group relies on a decision beyond the cut,
	// report that decision as missing.
	if first := ev.FirstAbandoned[0]; first > 0 && ev.lastCompleted >= first {
		ev.noteMismatch(ev.lastCompleted)
	}
	return ev.Findings, nil
}

// evidence holds the facts that FindAbandoned collects from the logs and states of one member's replicas.
type evidence struct {
	Findings
	replicas []StoredReplica
	// firstWrites holds the first unapplied write for each pair of group and epoch. These writes show which revisions
	// each sequencer assigned. Completions are left out, because a completion's revisions may come from an earlier
	// sequencer.
	firstWrites []loggedWrite
	// decisionID identifies the last multi-group change that core has applied.
	decisionID uint64
	// decision describes the last multi-group change that core has applied. For each group except core, it lists the
	// revisions that the change writes in that group.
	decision map[mvcc.GroupID][]int64
	// decidedBy maps a revision to the ID of the committed multi-group change that created it, if the ID is known.
	decidedBy map[int64]uint64
	// lastCompleted identifies the newest decision that has a completion in any group. It is an index in core's log.
	// A completion counts even if it is logged but not yet applied.
	lastCompleted uint64
	// coreCommitted is an index up to which core's log is known to be committed.
	coreCommitted uint64
	// parts holds the effects of the decisions in core's log, split by group. It omits decisions that are known to be
	// committed.
	parts map[partID]loggedPart
}

// partID identifies one group's share of a decision.
type partID struct {
	decision uint64
	group    mvcc.GroupID
}

// loggedPart holds a decision's epoch, and its effects on one group.
type loggedPart struct {
	epoch   uint64
	effects []byte
}

// noteCoreEntry records an unapplied entry of core's log. If the entry is a decision that may be uncommitted, its
// effects are saved in ev.parts, to be compared with the completions in the other groups.
func (ev *evidence) noteCoreEntry(e group.Unapplied) error {
	if e.Committed {
		ev.coreCommitted = e.Index
		return nil
	}
	parts, err := decodeEffects(bytes.Clone(e.Others))
	for _, p := range parts {
		ev.parts[partID{e.Index, p.Group}] = loggedPart{e.Epoch, p.Effects}
	}
	return err
}

// noteMismatch records that this member lacks the decision at index id of core's log. It ignores indexes in the
// committed part of the log, which is known to be correct.
func (ev *evidence) noteMismatch(id uint64) {
	if id > ev.coreCommitted && (ev.MissingDecision == 0 || id < ev.MissingDecision) {
		ev.MissingDecision = id
	}
}

// checkAppliedCompletion checks that core's log has the decision for the store's last multi-group change. A missing
// decision is recorded in ev.MissingDecision.
func (ev *evidence) checkAppliedCompletion(ctx context.Context, store *mvcc.Store) (err error) {
	applied := store.Applied()
	part, matches := ev.parts[partID{applied.Completed, store.Group()}]
	// Decisions are identified by their log index, and a newer sequencer can reuse an index for a different decision.
	// So if the store's epoch is newer than the decision's, check that the store has applied the decision's effects.
	if matches && applied.Epoch > part.epoch {
		matches, err = store.HasApplied(ctx, part.effects)
	}
	switch {
	case errors.Is(err, mvcc.ErrCompacted):
		ev.Unverified = true
	case err != nil:
		return err
	case !matches:
		ev.noteMismatch(applied.Completed)
	}
	return nil
}

func (ev *evidence) noteDecided(id uint64, revisions []int64) {
	for _, revision := range revisions {
		ev.decidedBy[revision] = id
	}
}

// loggedWrite is a raft log entry that creates revisions and has not been applied.
type loggedWrite struct {
	group        mvcc.GroupID
	index, epoch uint64
	// completed is the ID of the last multi-group change that the group completed before this entry.
	completed uint64
	// byGroup holds the revisions at which the entry changes each group's keys. Only a [group.KindDecision] entry
	// changes several groups.
	byGroup map[mvcc.GroupID][]int64
	// revisions is the sorted, non-empty list of the revisions that this entry creates.
	revisions []int64
}

// readLog scans the unapplied entries of r's raft log, and records its findings in ev. It returns the writes that are
// not known to be committed.
//
// REQUIRES: the first call is for core's replica.
func (ev *evidence) readLog(r StoredReplica) (uncommitted []loggedWrite, _ error) {
	applied := r.Store.Applied()
	completed := applied.Completed
	lastWriteEpoch := uint64(0)
	ev.NewestEpoch = max(ev.NewestEpoch, applied.Epoch)
	err := r.Log.EachUnapplied(r.Store, func(e group.Unapplied) error {
		ev.NewestEpoch = max(ev.NewestEpoch, e.Epoch)
		if r.Store.Group() == mvcc.CoreGroup {
			if err := ev.noteCoreEntry(e); err != nil {
				return err
			}
		}
		ownRevisions, err := mvcc.RevisionsOf(e.Effects)
		if err != nil {
			return err
		}
		// A completion is always safe to keep, because it is written only after core has committed its decision.
		if e.Kind == group.KindCompletion {
			completed = max(completed, e.Completes)
			ev.noteDecided(e.Completes, ownRevisions)
			if !bytes.Equal(e.Effects, ev.parts[partID{e.Completes, r.Store.Group()}].effects) {
				ev.noteMismatch(e.Completes)
			}
			return nil
		}
		w := loggedWrite{group: r.Store.Group(), index: e.Index, epoch: e.Epoch, completed: completed}
		if w.byGroup, err = revisionsByGroup(e.Others); err != nil {
			return err
		}
		w.byGroup[w.group] = ownRevisions
		for _, revisions := range w.byGroup {
			w.revisions = append(w.revisions, revisions...)
		}
		if len(w.revisions) == 0 {
			return nil
		}
		slices.Sort(w.revisions)
		if w.epoch > lastWriteEpoch {
			ev.firstWrites = append(ev.firstWrites, w)
			lastWriteEpoch = w.epoch
		}
		if !e.Committed {
			uncommitted = append(uncommitted, w)
		}
		return nil
	})
	ev.lastCompleted = max(ev.lastCompleted, completed)
	return uncommitted, err
}

// isAbandoned reports whether this member's data proves that the candidate entry was never committed. See "Members" in
// docs/protocol.md.
func (ev *evidence) isAbandoned(ctx context.Context, cand loggedWrite) (bool, error) {
	highest := cand.revisions[len(cand.revisions)-1]
	// A new sequencer first completes all committed changes, and then assigns only higher revisions. So the candidate
	// is abandoned if a later sequencer:
	//   - assigned a revision at or below the candidate's highest revision, or
	//   - wrote to another group that the candidate changes, without first completing the candidate in that group.
	for _, first := range ev.firstWrites {
		_, isPart := cand.byGroup[first.group]
		isUncompleted := isPart && first.group != cand.group && first.completed < cand.index
		if first.epoch > cand.epoch && (first.revisions[0] <= highest || isUncompleted) {
			return true, nil
		}
	}
	// The candidate is also abandoned if it skips a committed change to its group. For example, core has committed a
	// multi-group change that affects the group at revision 8, but the group's log jumps from revision 7 to the
	// candidate at revision 9.
	if part := ev.decision[cand.group]; cand.completed < ev.decisionID && len(part) > 0 && part[0] <= highest {
		return true, nil
	}
	// Each revision belongs to only one committed change. So the candidate is abandoned if a different committed change
	// has one of the candidate's revisions. Check the multi-group changes first.
	for _, revision := range cand.revisions {
		if id, decided := ev.decidedBy[revision]; decided && (cand.group != mvcc.CoreGroup || id != cand.index) {
			return true, nil
		}
	}
	for _, r := range ev.replicas {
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
		// Only a newer sequencer's writes can conflict with the entry, and this store has applied none.
		return false, nil
	case isPart && applied.Completed >= w.index:
		// w is a multi-group change, and the store has completed w or a later multi-group change. The store's changes
		// at w's revisions may come from w itself, so they are not evidence of a conflict.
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
