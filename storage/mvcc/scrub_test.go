package mvcc_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestInterruptedScrubKeepsTombstone interrupts a scrub and reopens the store. If a key was deleted exactly at the
// reopened store's compacted revision, Store.Changes must deliver that deletion.
func TestInterruptedScrubKeepsTombstone(t *testing.T) {
	for steps := 1; steps <= 6; steps++ {
		t.Run(fmt.Sprint(steps), func(t *testing.T) {
			s := newScript(t)
			s.apply([]string{"put a 1", "del a", "put b 1", "del b", "put c 1", "put c 2", "compact 7"})
			s.scrub(1, steps)
			store, err := mvcc.Open(s.db, mvcc.CoreGroup)
			require.NoError(t, err)
			store.DeferCompactions()
			var revs []int64
			require.NoError(t, store.Changes(t.Context(), mvcc.Span{}, store.Compacted(), 7, func(e *mvccpb.Event) error {
				revs = append(revs, e.Kv.ModRevision)
				return nil
			}))
			for rev := max(2, store.Compacted()); rev <= 7; rev++ {
				require.Contains(t, revs, rev, "compacted at %d", store.Compacted())
			}
		})
	}
}

// TestScrubStepCoversWholeRevisions checks that each step of Scrub handles whole revisions. After a restart, a store
// allows reads at the last fully scrubbed revision. These reads would miss keys if the next revision were partly
// scrubbed.
func TestScrubStepCoversWholeRevisions(t *testing.T) {
	for i := range 30 {
		rows := 1 + i/3
		steps := 1 + i%3
		s := newScript(t)
		s.apply([]string{"put a 1;put b 1;put c 1", "put z 1", "put z 2", "put a 2;put b 2;put c 2", "put z 3", "compact 6"})
		s.scrub(rows, steps)
		store, err := mvcc.Open(s.db, mvcc.CoreGroup)
		require.NoError(t, err)
		store.DeferCompactions()
		at := max(2, store.Compacted())
		for _, key := range []string{"a", "b", "c"} {
			kv, err := store.Get([]byte(key), at)
			require.NoError(t, err)
			require.NotNil(t, kv, "key %s at %d, %d rows a step", key, at, rows)
		}
	}
}

// TestScrubOfManyKeys interrupts the scrub of a revision that deleted very many keys. All readable versions must
// survive, and no garbage may be left at the end.
func TestScrubOfManyKeys(t *testing.T) {
	const keys = 80
	parts := 0
	seeds := uint64(6)
	if testing.Short() {
		seeds = 2
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			s := newScript(t)
			k := newKeeper(t)
			s.store.SetKeeper(k)
			change := func(what string, some int) {
				var line []string
				for i := range keys {
					if some == 1 || rng.IntN(some) == 0 {
						line = append(line, fmt.Sprintf(what, i))
					}
				}
				require.NotContains(t, s.apply([]string{strings.Join(line, ";")}), "error")
			}
			// reads returns a dump of the store: the keys at the given and the current revision, and the changes in
			// between.
			reads := func(from int64) (all []string) {
				for _, rev := range []int64{from, s.store.Revision()} {
					for i := range keys {
						kv, err := s.store.Get(fmt.Appendf(nil, "k%d", i), rev)
						require.NoError(t, err)
						all = append(all, fmt.Sprint(rev, kv))
					}
				}
				require.NoError(t, s.store.Changes(t.Context(), mvcc.Span{}, from, s.store.Revision(), func(e *mvccpb.Event) error {
					if e.Kv.ModRevision > from || e.Type == mvccpb.Event_DELETE {
						all = append(all, fmt.Sprint(e))
					}
					return nil
				}))
				return all
			}
			change("put k%d 1", 1)
			change("put k%d 2", 2)
			change("del k%d", 1)
			change("put k%d 3", 3)
			change("put k%d 4", 1)
			change("del k%d", 1)
			change("put k%d 5", 5)
			for at := int64(3); at <= s.store.Revision(); {
				want := reads(at)
				require.NotContains(t, s.apply([]string{fmt.Sprintf("compact %d", at)}), "error")
				for s.store.ScrubPending() {
					steps := 1 + rng.IntN(100)
					require.NoError(t, s.store.Scrub(1, func() bool { steps--; return steps > 0 }))
					if s.store.IsPartlyScrubbed() {
						parts++
					}
					require.Equal(t, want, reads(at))
					if rng.IntN(3) > 0 {
						continue
					}
					if rng.IntN(2) == 0 {
						require.NoError(t, s.db.Flush())
					}
					s.run(t, &datadriven.TestData{Cmd: "crash"})
					s.store.SetKeeper(k)
					// Open the store as a restarting member does. Until the member puts the compaction into effect
					// again, clients can read at the revision where the scrub stopped. Check that such reads are
					// correct.
					store, err := mvcc.Open(s.db, mvcc.CoreGroup)
					require.NoError(t, err)
					store.DeferCompactions()
					if store.Compacted() == at {
						require.Equal(t, want, reads(at))
					}
				}
				at += 1 + rng.Int64N(2)
			}
			// A later compaction also removes the rows that an interrupted scrub left behind.
			require.NotContains(t, s.apply([]string{"put z 1", "put z 2", fmt.Sprintf("compact %d", s.store.Revision()+2)}), "error")
			require.NoError(t, s.store.Scrub(1, func() bool { return true }))
			s.checkLayout(t)
			last := ""
			for _, r := range s.versions(t) {
				require.False(t, r.tombstone || r.key == last, "%s", s.rows(t))
				last = r.key
			}
		})
	}
	require.Greater(t, parts, 6)
}

// After a restart, an interrupted scrub of a long revision must finish without another compaction. A store that is over
// its quota refuses puts, so there might be no newer revision to compact.
func TestScrubOfLongRevisionResumes(t *testing.T) {
	const keys = 80
	s := newScript(t)
	for _, format := range []string{"put k%d 1", "del k%d"} {
		var changes []string
		for i := range keys {
			changes = append(changes, fmt.Sprintf(format, i))
		}
		require.NotContains(t, s.apply([]string{strings.Join(changes, ";")}), "error")
	}
	require.NotContains(t, s.apply([]string{fmt.Sprintf("compact %d", s.store.Revision())}), "error")
	require.NoError(t, s.store.Scrub(1, func() bool { return s.store.Scrubbed() < s.store.Revision() }))
	require.True(t, s.store.IsPartlyScrubbed())

	store, err := mvcc.Open(s.db, mvcc.CoreGroup)
	require.NoError(t, err)
	require.False(t, store.HasScrubbed(store.Revision()))
	require.NoError(t, store.Scrub(1, func() bool { return true }))
	require.Len(t, s.versions(t), keys, "only the tombstones at the compacted revision remain")

	store, err = mvcc.Open(s.db, mvcc.CoreGroup)
	require.NoError(t, err)
	require.False(t, store.ScrubPending())
}
