package retention

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/internal/replica"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// TestMoments resolves times to revisions when the timestamps are spread over several groups.
func TestMoments(t *testing.T) {
	db, err := engine.Open(engine.Config{
		Dir: "state", FS: engine.NewMem(), CacheBytes: 1 << 20, MemTableBytes: 1 << 20,
		Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { panic(err) },
	})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	kh := &History{replicas: &replica.Set{}}
	for g := range mvcc.GroupID(2) {
		store, err := mvcc.Open(db, g)
		require.NoError(t, err)
		kh.replicas.All = append(kh.replicas.All, &replica.Replica{GroupID: g, Store: store})
	}
	at := func(second int) time.Time { return time.Unix(1_800_000_000+int64(second), 0) }
	first, err := kh.revisionAt(Moment{Time: at(0)}, 0, 1)
	require.NoError(t, err, "a new store has no revision that could have a time")
	require.EqualValues(t, 1, first)
	_, err = kh.revisionAt(Moment{Time: at(0)}, 0, 2)
	require.ErrorIs(t, err, ErrNoTimestamps)
	index := [2]uint64{}
	write := func(g int, revision int64, second int) {
		batch := kh.replicas.All[g].Store.NewBatch()
		e := mvcc.NewEffects(nil)
		if second > 0 {
			e.Time(at(second).UnixMilli())
		}
		e.Revision(revision)
		e.Put(0, []byte("k"), mvcc.Head{Create: revision, Version: 1}, 0, nil)
		index[g]++
		require.NoError(t, batch.Add(index[g], 1, e.Bytes()))
		_, err := batch.Commit()
		require.NoError(t, err)
	}
	write(0, 2, 10)
	write(1, 3, 10)
	write(1, 4, 0)
	write(0, 5, 20)
	write(1, 6, 20)
	write(1, 7, 30)
	const head = 7
	for second, want := range map[int]int64{5: 1, 10: 4, 15: 4, 20: 6, 29: 6, 30: 7, 1000: 7} {
		got, err := kh.revisionAt(Moment{Time: at(second)}, 0, head)
		require.NoError(t, err)
		require.Equal(t, want, got, "%d s", second)
	}
	for revision, second := range map[int64]int{2: 10, 4: 10, 5: 20, 7: 30} {
		got, err := kh.timeOf(revision)
		require.NoError(t, err)
		require.True(t, got.Equal(at(second)), "%d", revision)
	}
	got, err := kh.revisionAt(Moment{}, 3, head)
	require.NoError(t, err)
	require.EqualValues(t, 3, got)
}
