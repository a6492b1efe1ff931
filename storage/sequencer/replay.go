package sequencer

import (
	"context"

	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// Replay applies the unapplied writes of a stopped member to its states, as --force-new-cluster would, and completes the
// last decision. It is for a copy from which a snapshot is written: no member can run on the result. replicas[0] must
// be core's.
//
// An entry that does not fit a damaged state is skipped, and reported to onSkip.
func Replay(ctx context.Context, replicas []StoredReplica, onSkip func(mvcc.GroupID, error)) error {
	abandoned, err := firstAbandoned(ctx, replicas)
	if err != nil {
		return err
	}
	for i, r := range replicas {
		err := r.Log.EachUnapplied(r.Store, func(e group.Unapplied) error {
			if err := ctx.Err(); err != nil || (abandoned[i] > 0 && e.Index >= abandoned[i]) {
				return err
			}
			return replayEntry(r.Store, e, onSkip)
		})
		if err != nil {
			return err
		}
	}
	id, parts, err := readDecision(replicas[0].Store)
	for _, part := range parts {
		for _, r := range replicas {
			if err == nil && r.Store.Group() == part.Group {
				completion := group.Unapplied{Index: r.Store.Applied().Index + 1, Kind: group.KindCompletion, Completes: id, Effects: part.Effects}
				err = replayEntry(r.Store, completion, onSkip)
			}
		}
	}
	return err
}

// firstAbandoned returns Findings.FirstAbandoned. A sole voter abandons nothing, whatever gaps in its logs suggest.
func firstAbandoned(ctx context.Context, replicas []StoredReplica) ([]uint64, error) {
	row, err := replicas[0].Store.ConfState()
	if err != nil {
		return nil, err
	}
	if conf, err := group.DecodeReplicas(row); err != nil || len(conf.Voters) <= 1 {
		return make([]uint64, len(replicas)), err
	}
	found, err := FindAbandoned(ctx, replicas)
	return found.FirstAbandoned, err
}

func replayEntry(store *mvcc.Store, e group.Unapplied, onSkip func(mvcc.GroupID, error)) error {
	if e.Kind == group.KindCompletion && e.Completes <= store.Applied().Completed {
		return nil
	}
	b := store.NewBatch()
	err := b.Add(e.Index, store.Applied().Term, e.Effects)
	if e.Kind == group.KindCompletion {
		b.SetCompleted(e.Completes)
	}
	if e.Kind == group.KindDecision && err == nil {
		err = b.SetDecision(e.Index, e.Others)
	}
	if err != nil {
		b.Drop()
		onSkip(store.Group(), err)
		return nil
	}
	_, err = b.Commit()
	return err
}
