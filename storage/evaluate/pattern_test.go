package evaluate_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/keyspace"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// Under a pattern, every group has keys in the range of a bulk delete. A key that the same batch has written must count
// only in its own group.
func TestBulkDeleteOfInterleavedGroups(t *testing.T) {
	s := newGroupScript(t)
	stores := map[mvcc.GroupID]*mvcc.Store{}
	for id, g := range s.groups {
		stores[id] = g.store
	}
	table, err := route.Parse("events#events;pods#pods", "/*")
	require.NoError(t, err)
	multi := evaluate.NewMultiGroup(keyspace.New(table, stores), evaluate.Config{
		Leases: s, Next: s.next, CurrentRevision: s.currentRevision, Compacted: s.compactedRevision,
		Limits: func() evaluate.Limits { return evaluate.Limits{Bytes: 1 << 20, MaxListedKeys: 1} },
	})
	multi.Begin()
	keys := []string{"/a/events/x", "/a/pods/x", "/b/events/x", "/b/minions/x", "/b/pods/x"}
	for _, key := range keys {
		_, err := multi.Do(t.Context(), &evaluate.Put{Key: []byte(key)})
		require.NoError(t, err)
	}
	all := &evaluate.DeleteRange{Key: []byte("/"), End: []byte("0")}
	_, err = multi.Do(t.Context(), all)
	var uncounted *evaluate.UncountedError
	require.ErrorAs(t, err, &uncounted)
	counts, err := uncounted.Count(t.Context())
	require.NoError(t, err)
	res, err := multi.Do(counts.With(t.Context()), all)
	require.NoError(t, err)
	require.EqualValues(t, len(keys), res.Deleted)
}
