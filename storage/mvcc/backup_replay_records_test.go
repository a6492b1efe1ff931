package mvcc_test

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/engine"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

func TestReplayKeepsTablesThatItLacks(t *testing.T) {
	db, err := engine.Open(engine.Config{Dir: "state", FS: engine.NewMem(), Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) }})
	require.NoError(t, err)
	defer db.Close()
	groups := []mvcc.GroupID{mvcc.CoreGroup}
	groupOf := func([]byte) mvcc.GroupID { return mvcc.CoreGroup }
	rows := func(key string) []mvcc.RecordWrite { return []mvcc.RecordWrite{{Key: key, Value: []byte("v")}} }
	full := mvcc.NewRestore(db, groups, groupOf)
	require.NoError(t, full.Records("named", rows("old")))
	require.NoError(t, full.Records("named too", rows("old")))
	require.NoError(t, full.Finish(mvcc.FirstRevision, 0, 0))

	replay := mvcc.NewReplay(db, groups, groupOf, mvcc.FirstRevision)
	require.NoError(t, replay.Replace(nil, []mvcc.Table{{Name: "named", Version: 2, Rows: rows("new")}}))
	require.NoError(t, replay.Finish(t.Context(), nil))
	store, err := mvcc.Open(db, mvcc.CoreGroup)
	require.NoError(t, err)
	for table, key := range map[string]string{"named": "new", "named too": "old"} {
		_, got, err := store.Records(table)
		require.NoError(t, err)
		require.Equal(t, map[string][]byte{key: []byte("v")}, got, table)
	}
}
