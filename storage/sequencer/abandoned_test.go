package sequencer

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// fakeReplica describes one replica for FindAbandoned.
type fakeReplica struct {
	// The next four fields describe the applied state. fakeReplica.completed is the ID of the last completed decision.
	// fakeReplica.decision, if set, gets the ID 50.
	epoch, completed uint64
	revisions        []int64
	decision         []byte
	// log holds the unapplied entries. Their indexes begin at 100.
	log []group.Unapplied
}

func (r fakeReplica) EachUnapplied(_ *mvcc.Store, fn func(group.Unapplied) error) error {
	for i, e := range r.log {
		if e.Kind == group.KindPiece {
			continue
		}
		e.Index = uint64(100 + i)
		if err := fn(e); err != nil {
			return err
		}
	}
	return nil
}

func (r fakeReplica) open(t *testing.T, db *engine.DB, id mvcc.GroupID) StoredReplica {
	t.Helper()
	store, err := mvcc.Open(db, id)
	require.NoError(t, err)
	b := store.NewBatch()
	b.SetEpochPosition(r.epoch, 1)
	b.SetCompleted(r.completed)
	if r.decision != nil {
		require.NoError(t, b.SetDecision(50, r.decision))
	}
	require.NoError(t, b.Add(99, 1, putsAt(r.revisions...)))
	_, err = b.Commit()
	require.NoError(t, err)
	return StoredReplica{Log: r, Store: store}
}

func putsAt(revisions ...int64) []byte {
	e := mvcc.NewEffects(nil)
	for _, r := range revisions {
		e.Revision(r)
		e.Put(0, []byte("k"), mvcc.Head{Create: r, Version: 1}, 0, nil)
	}
	return e.Bytes()
}

func TestFindAbandoned(t *testing.T) {
	const podsID = 2
	write := func(epoch uint64, revisions ...int64) group.Unapplied {
		return group.Unapplied{Kind: group.KindEffects, Epoch: epoch, Effects: putsAt(revisions...)}
	}
	inPods := func(revision int64) []byte {
		return encodeEffects([]evaluate.GroupEffects{{Group: podsID, Effects: putsAt(revision)}})
	}
	decision := func(epoch uint64, revision int64) group.Unapplied {
		return group.Unapplied{Kind: group.KindDecision, Epoch: epoch, Others: inPods(revision)}
	}
	completion := func(epoch, id uint64, revisions ...int64) group.Unapplied {
		return group.Unapplied{Kind: group.KindCompletion, Epoch: epoch, Completes: id, Effects: putsAt(revisions...)}
	}
	logOf := func(entries ...group.Unapplied) fakeReplica { return fakeReplica{epoch: 2, log: entries} }
	elsewhere := encodeEffects([]evaluate.GroupEffects{{Group: podsID + 1, Effects: putsAt(11)}})
	decidedElsewhere := group.Unapplied{Kind: group.KindDecision, Epoch: 2, Others: elsewhere}
	committed := write(2, 11)
	committedDecision := decision(2, 11)
	committed.Committed = true
	committedDecision.Committed = true
	piece := group.Unapplied{Kind: group.KindPiece}

	for name, c := range map[string]struct {
		core, pods fakeReplica
		// want holds the index of the first log entry to discard, in core and in pods. 0 means none.
		want [2]uint64
		// missing is the expected Findings.MissingDecision.
		missing uint64
	}{
		"one epoch":                         {core: logOf(write(2, 11)), pods: logOf(write(2, 10), write(2, 12))},
		"a newer epoch in a log":            {core: logOf(write(3, 13)), pods: logOf(write(2, 10), write(2, 12))},
		"a newer epoch in a state":          {core: fakeReplica{epoch: 3, revisions: []int64{11, 13}}, pods: logOf(write(2, 10), write(2, 12))},
		"a write without a revision":        {core: logOf(write(3, 11)), pods: logOf(write(2))},
		"a committed write":                 {core: logOf(write(3, 11)), pods: logOf(committed)},
		"a decision that is due":            {core: fakeReplica{epoch: 3, decision: inPods(11)}, pods: logOf(write(2, 10))},
		"a completed decision":              {core: fakeReplica{epoch: 2, decision: inPods(11)}, pods: logOf(completion(2, 50, 11), write(2, 12))},
		"a late completion in a log":        {core: logOf(decision(2, 11), write(2, 12)), pods: logOf(completion(3, 100, 11))},
		"a late completion in a state":      {core: logOf(decision(2, 11)), pods: fakeReplica{epoch: 3, completed: 100, revisions: []int64{11}}},
		"a decision after a committed one":  {core: logOf(committedDecision, decision(2, 12)), pods: logOf(completion(2, 100, 11))},
		"a decision after a completed one":  {core: logOf(decision(2, 11), decision(2, 12)), pods: logOf(completion(2, 100, 11))},
		"a decision after an applied one":   {core: logOf(decision(2, 12)), pods: fakeReplica{epoch: 2, completed: 50}},
		"reused in a log":                   {core: logOf(write(3, 12)), pods: logOf(write(2, 10), write(2, 11, 12)), want: [2]uint64{0, 101}},
		"reused by a logged decision":       {core: logOf(decision(3, 11)), pods: logOf(write(2, 10), write(2, 12)), want: [2]uint64{0, 101}},
		"reused by an applied decision":     {core: fakeReplica{epoch: 3, decision: inPods(11)}, pods: logOf(write(2, 10), write(2, 12)), want: [2]uint64{0, 101}},
		"reused in a state":                 {core: fakeReplica{epoch: 3, revisions: []int64{12}}, pods: logOf(write(2, 10), write(2, 11, 12)), want: [2]uint64{0, 101}},
		"reused by a decision elsewhere":    {core: fakeReplica{epoch: 3, decision: elsewhere}, pods: logOf(write(2, 10), write(2, 11)), want: [2]uint64{0, 101}},
		"reused by a completion":            {core: logOf(write(2, 10), write(2, 11)), pods: logOf(completion(3, 200, 11)), want: [2]uint64{101, 0}, missing: 200},
		"a decision that is passed over":    {core: logOf(write(2, 10), decision(2, 11)), pods: fakeReplica{epoch: 3, revisions: []int64{12}}, want: [2]uint64{101, 0}},
		"a decision that a log passes over": {core: logOf(write(2, 10), decision(2, 11)), pods: logOf(write(3, 12)), want: [2]uint64{101, 0}},
		"a write after a late completion":   {core: logOf(decision(2, 11)), pods: logOf(completion(3, 100, 11), write(3, 12))},
		"a later epoch in the same log":     {core: logOf(write(2, 11), write(3, 12)), pods: logOf()},
		"an abandoned decision":             {core: logOf(write(2, 10), decision(2, 11)), pods: fakeReplica{epoch: 3, revisions: []int64{11}}, want: [2]uint64{101, 0}},

		// In these cases, core's log has a decision of epoch 2 that was never committed. Epoch 3 committed a different
		// decision at the same or a lower index. This member has only the completion of the new decision, in the "pods"
		// group.
		"replaced in a log":           {core: logOf(decision(2, 11)), pods: logOf(completion(3, 100, 11, 12)), missing: 100},
		"replaced in a state":         {core: logOf(decision(2, 11)), pods: fakeReplica{epoch: 3, completed: 100, revisions: []int64{10}}, missing: 100},
		"replaced in another group":   {core: logOf(decidedElsewhere), pods: logOf(completion(3, 100, 11)), missing: 100},
		"replaced by an equal one":    {core: logOf(write(2, 11), decision(2, 12)), pods: logOf(write(3, 11), completion(3, 101, 12)), want: [2]uint64{100, 0}, missing: 101},
		"a piece replaced in a log":   {core: logOf(piece, decision(2, 11)), pods: logOf(completion(3, 100, 12)), missing: 100},
		"a piece replaced in a state": {core: logOf(piece, decision(2, 11)), pods: fakeReplica{epoch: 3, completed: 100, revisions: []int64{10}}, missing: 100},
	} {
		t.Run(name, func(t *testing.T) {
			db, err := engine.Open(engine.Config{
				Dir: "state", FS: engine.NewMem(), Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) },
			})
			require.NoError(t, err)
			defer func() { require.NoError(t, db.Close()) }()
			found, err := FindAbandoned(t.Context(), []StoredReplica{c.core.open(t, db, mvcc.CoreGroup), c.pods.open(t, db, podsID)})
			require.NoError(t, err)
			require.Equal(t, c.want[:], found.FirstAbandoned)
			require.Equal(t, c.missing, found.MissingDecision)
		})
	}
}
