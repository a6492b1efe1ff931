package evaluate_test

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/lease"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/sim"
)

// importChanges evaluates an Import in a batch of its own, and applies it.
func (s *groupScript) importChanges(op *evaluate.Import) (evaluate.Result, []evaluate.GroupEffects, error) {
	s.tb.Helper()
	s.multi.Begin()
	res, err := s.multi.Do(s.tb.Context(), op)
	effects := s.multi.Seal()
	for _, p := range effects {
		s.apply(s.groups[p.Group], p.Effects)
	}
	return res, effects, err
}

// history returns all revisions of the model m, in the form in which a migration copies them.
func history(m *sim.Model) (all []evaluate.ImportedRevision) {
	for _, e := range m.History() {
		if n := len(all); n == 0 || all[n-1].Revision != e.Kv.ModRevision {
			all = append(all, evaluate.ImportedRevision{Revision: e.Kv.ModRevision})
		}
		last := &all[len(all)-1]
		c := evaluate.ImportedChange{Sub: int64(len(last.Changes)), Key: e.Kv.Key, Deleted: e.Type == mvccpb.Event_DELETE}
		if !c.Deleted {
			c.Value = e.Kv.Value
			c.Create = e.Kv.CreateRevision
			c.Version = e.Kv.Version
			c.Lease = e.Kv.Lease
		}
		last.Changes = append(last.Changes, c)
	}
	return all
}

// TestImport copies a model's random history into the groups, in overlapping batches of random size. The groups must
// match the model at every revision.
func TestImport(t *testing.T) {
	for seed := range uint64(30) {
		gen := sim.NewGenerator(seed)
		gen.Keys = nil
		for _, k := range []string{"a", "b", "/r/pods/a", "/r/pods/b", "/r/pods/b\x00", "/r/events/a", "/r/events/b"} {
			gen.Keys = append(gen.Keys, []byte(k))
		}
		gen.Weights.Compact = 0
		model := sim.NewModel()
		for range 150 {
			_, _ = model.Do(gen.Next(model)) // Some generated requests fail by design.
		}
		rng := rand.New(rand.NewPCG(seed, 1))
		s := newGroupScript(t)
		s.migrating = true
		all := history(model)
		granted := map[int64]bool{}
		head := int64(mvcc.FirstRevision)
		for next := 0; next < len(all); {
			from := max(0, next-rng.IntN(4)) // Repeat some revisions.
			to := min(len(all), next+1+rng.IntN(9))
			op := &evaluate.Import{After: mvcc.FirstRevision, Revisions: all[from:to]}
			if from > 0 {
				op.After = all[from-1].Revision
			}
			for _, rev := range op.Revisions {
				for _, c := range rev.Changes {
					if c.Lease != 0 && !granted[c.Lease] {
						granted[c.Lease] = true
						op.Grants = append(op.Grants, evaluate.LeaseGrant{ID: c.Lease, TTL: c.Lease + 10})
					}
				}
			}
			next = to
			head = all[to-1].Revision
			res, effects, err := s.importChanges(op)
			require.NoError(t, err, "seed %d", seed)
			require.Equal(t, head, res.Revision)
			require.Equal(t, head, s.space.Revision())
			require.Equal(t, head, s.revision)
			require.NotEmpty(t, effects)
			if _, effects, err = s.importChanges(&evaluate.Import{After: op.After, Revisions: op.Revisions}); err != nil || len(effects) > 0 {
				t.Fatalf("seed %d: a repeated batch has effects %v (error: %v)", seed, effects, err)
			}
		}
		revokes := &evaluate.Import{After: head}
		for id := range granted {
			if !slices.Contains(model.Leases(), id) {
				revokes.Revokes = append(revokes.Revokes, id)
			}
		}
		_, _, err := s.importChanges(revokes)
		require.NoError(t, err)
		for rev := int64(1); rev <= head; rev++ {
			r := &evaluate.Range{Key: []byte{0}, End: []byte{0}, Revision: rev}
			want, err := model.Do(r)
			require.NoError(t, err)
			got, err := evaluate.Read(t.Context(), s.space, head, r)
			require.NoError(t, err)
			require.Equal(t, sim.FormatResult(r, want, nil), sim.FormatResult(r, got, nil), "seed %d, revision %d", seed, rev)
		}
		for id := range granted {
			_, want, err := model.Lease(id)
			got, failed := s.space.LeaseKeys(id)
			require.NoError(t, failed)
			if err != nil {
				require.False(t, s.Exists(id), "seed %d: lease %d", seed, id)
			}
			require.Len(t, got, len(want), "seed %d: lease %d", seed, id)
		}
		// The first write after migrating gets the next revision.
		s.migrating = false
		s.multi.Begin()
		res, err := s.multi.Do(t.Context(), put("a", "1"))
		require.NoError(t, err)
		require.Equal(t, head+1, res.Revision)
	}
}

func importRevision(revision int64, changes ...evaluate.ImportedChange) evaluate.ImportedRevision {
	return evaluate.ImportedRevision{Revision: revision, Changes: changes}
}

func version(sub int64, key string, create, number, of int64) evaluate.ImportedChange {
	return evaluate.ImportedChange{Sub: sub, Key: []byte(key), Value: []byte("x"), Create: create, Version: number, Lease: of}
}

// TestImportWithRevisionGaps imports a compacted history, in which some revisions and sub-revisions are missing.
func TestImportWithRevisionGaps(t *testing.T) {
	s := newGroupScript(t)
	s.migrating = true
	res, effects, err := s.importChanges(&evaluate.Import{After: 1, Grants: []evaluate.LeaseGrant{{ID: 7, TTL: 60}}, Revisions: []evaluate.ImportedRevision{
		importRevision(5, version(3, "/r/pods/a", 2, 4, 7)),
		importRevision(9, evaluate.ImportedChange{Sub: 1, Key: []byte("never"), Deleted: true}, version(6, "b", 9, 1, 0)),
		importRevision(12),
	}, Compact: 8})
	require.NoError(t, err)
	require.EqualValues(t, 12, res.Revision)
	require.Equal(t, []int64{5, 12}, s.nextAtRevisions)
	require.Len(t, effects, 2)
	require.Equal(t, []int64{9, 12}, effects[0].Revisions)
	require.EqualValues(t, 8, s.compacted)
	require.Equal(t, []mvcc.GroupID{3}, s.leases[7])
	kv, err := s.space.Latest([]byte("/r/pods/a"))
	require.NoError(t, err)
	require.Equal(t, []int64{2, 5, 4, 7}, []int64{kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease})

	// A imported revocation is ignored while the lease has keys.
	_, effects, err = s.importChanges(&evaluate.Import{After: 12, Revokes: []int64{7}})
	require.NoError(t, err)
	require.Empty(t, effects)
	_, _, err = s.importChanges(&evaluate.Import{
		After: 12, Revokes: []int64{7},
		Revisions: []evaluate.ImportedRevision{importRevision(13, evaluate.ImportedChange{Key: []byte("/r/pods/a"), Deleted: true})},
	})
	require.NoError(t, err)
	require.Empty(t, s.leases)
}

// TestImportIsRefused: an invalid batch has no effect.
func TestImportIsRefused(t *testing.T) {
	s := newGroupScript(t)
	one := []evaluate.ImportedRevision{importRevision(2, version(0, "a", 2, 1, 0))}
	_, _, err := s.importChanges(&evaluate.Import{After: 1, Revisions: one})
	require.ErrorIs(t, err, evaluate.ErrNotMigrating)
	s.migrating = true
	for _, g := range s.groups {
		g.eval.Begin(nil)
		for _, op := range []evaluate.Op{
			put("a", "1"), &evaluate.DeleteRange{Key: []byte("a")}, &evaluate.Txn{}, &evaluate.Compact{Revision: 1},
			&evaluate.LeaseGrant{ID: 1, TTL: 60}, &evaluate.LeaseRevoke{ID: 1}, &evaluate.LeaseCheckpoint{},
		} {
			_, err := g.eval.Do(t.Context(), op)
			require.ErrorIs(t, err, evaluate.ErrMigrating, "%T", op)
		}
		_, err := g.eval.Do(t.Context(), &evaluate.Import{After: 1, Revisions: one})
		require.ErrorIs(t, err, evaluate.ErrMultiGroup)
		_, ok := g.eval.Seal(0)
		require.False(t, ok)
	}
	for name, op := range map[string]*evaluate.Import{
		"no revision before":       {Revisions: one},
		"revision not above After": {After: 2, Revisions: one},
		"backward":                 {After: 1, Revisions: []evaluate.ImportedRevision{importRevision(3), importRevision(2)}},
		"repeated sub-revision":    {After: 1, Revisions: []evaluate.ImportedRevision{importRevision(2, version(0, "a", 2, 1, 0), version(0, "b", 2, 1, 0))}},
		"no key":                   {After: 1, Revisions: []evaluate.ImportedRevision{importRevision(2, version(0, "", 2, 1, 0))}},
		"created later":            {After: 1, Revisions: []evaluate.ImportedRevision{importRevision(2, version(0, "a", 3, 1, 0))}},
		"no version":               {After: 1, Revisions: []evaluate.ImportedRevision{importRevision(2, version(0, "a", 2, 0, 0))}},
		"a lease without time":     {After: 1, Grants: []evaluate.LeaseGrant{{ID: 1}}},
	} {
		_, effects, err := s.importChanges(op)
		require.Error(t, err, name)
		require.Empty(t, effects, name)
	}
	for want, op := range map[error]*evaluate.Import{
		evaluate.ErrImportGap:  {After: 5, Revisions: []evaluate.ImportedRevision{importRevision(6)}},
		lease.ErrNotFound:      {After: 1, Revisions: []evaluate.ImportedRevision{importRevision(2, version(0, "b", 2, 1, 0), version(1, "a", 2, 1, 9))}},
		mvcc.ErrFutureRevision: {After: 1, Revisions: one, Compact: 3},
	} {
		_, effects, err := s.importChanges(op)
		require.ErrorIs(t, err, want)
		require.Empty(t, effects)
		require.EqualValues(t, 1, s.space.Revision())
	}
}

// Import.Check rejects a revision or a version near the largest integer, because the next write would overflow
// it.
func TestImportLeavesRoomForWrites(t *testing.T) {
	check := func(revision, version int64) error {
		change := evaluate.ImportedChange{Key: []byte("k"), Create: 2, Version: version}
		m := evaluate.Import{After: 1, Revisions: []evaluate.ImportedRevision{{Revision: revision, Changes: []evaluate.ImportedChange{change}}}}
		return m.Check()
	}
	require.NoError(t, check(mvcc.MaxImportedRevision, mvcc.MaxImportedRevision))
	require.ErrorContains(t, check(math.MaxInt64, 1), "exceeds the highest supported revision")
	require.ErrorContains(t, check(2, math.MaxInt64), "invalid")
}
