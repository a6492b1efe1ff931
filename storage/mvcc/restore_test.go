package mvcc_test

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/testing/seeds"
	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// restoreRows restores the versions, and returns all rows. It also returns the number of Pebble's steps over them.
func restoreRows(t *testing.T, versions []mvcc.Version, snapshotBytes int64) (rows map[string]string, steps int) {
	t.Helper()
	db, _ := openMem(t)
	r := mvcc.NewRestore(db, []mvcc.GroupID{mvcc.CoreGroup}, func([]byte) mvcc.GroupID { return mvcc.CoreGroup })
	defer r.Drop()
	if snapshotBytes > 0 {
		r.ExpectBytes(snapshotBytes)
	}
	for _, v := range versions {
		require.NoError(t, r.Version(&v))
	}
	require.NoError(t, r.Finish(versions[len(versions)-1].Rev.Main, 0, 0))
	it, err := db.NewIter(nil)
	require.NoError(t, err)
	rows = map[string]string{}
	for ok := it.First(); ok; ok = it.Next() {
		rows[string(it.Key())] = string(it.Value())
	}
	steps = it.Stats().ForwardStepCount[engine.InternalSteps]
	require.NoError(t, it.Close())
	return rows, steps
}

func TestRestoreFiltersChangeNoRows(t *testing.T) {
	seed := seeds.First()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	var versions []mvcc.Version
	for rev := int64(2); rev < 1000; rev++ {
		v := mvcc.Version{Rev: mvcc.Revision{Main: rev}, Key: fmt.Append(nil, rng.IntN(300)), Tombstone: rng.IntN(3) == 0}
		if !v.Tombstone {
			v.Head = mvcc.Head{Mod: rev, Create: rev, Version: 1, Lease: rng.Int64N(3)}
			v.Value = make([]byte, rng.IntN(2*engine.MinBlobValueBytes))
		}
		versions = append(versions, v)
	}
	want, _ := restoreRows(t, versions, 0)
	for _, snapshotBytes := range []int64{1, 5000, 1 << 20} {
		got, _ := restoreRows(t, versions, snapshotBytes)
		require.Equal(t, want, got, "a snapshot of %d bytes", snapshotBytes)
	}
}

// Pebble's tombstones would slow down reads, and start an LSM compaction.
func TestRestoreDeletesNoMissingHeadRows(t *testing.T) {
	var versions []mvcc.Version
	for i := range int64(20) {
		key := fmt.Append(nil, i)
		rev := 2 + 2*i
		versions = append(versions,
			mvcc.Version{Rev: mvcc.Revision{Main: rev}, Key: key, Head: mvcc.Head{Mod: rev, Create: rev, Version: 1}},
			mvcc.Version{Rev: mvcc.Revision{Main: rev + 1}, Key: key, Tombstone: true})
	}
	rows, steps := restoreRows(t, versions, 1<<20)
	require.Len(t, rows, steps)
}
