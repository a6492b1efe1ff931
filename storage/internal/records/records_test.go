package records

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/internal/parttest"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/revline"
)

func newCache(t *testing.T) (*parttest.Data, *Cache) {
	t.Helper()
	d := parttest.Open(t, revline.Config{})
	return d, New(d.Env, d.Replicas.Core.Store)
}

func row(key, value string) mvcc.RecordWrite { return mvcc.RecordWrite{Key: key, Value: []byte(value)} }

func TestInvalidate(t *testing.T) {
	d, cache := newCache(t)
	require.Equal(t, d.Replicas.Core.Store.Applied().Index, cache.Index())
	d.WriteRecords("users", row("alice", "1"))
	d.WriteRecords("alarms", row("nospace", "1"))
	versionOf := func(table string) int64 {
		version, _, err := cache.Get(table)
		require.NoError(t, err)
		return version
	}
	_, before, err := cache.Get("users")
	require.NoError(t, err)
	require.EqualValues(t, 1, versionOf("alarms"))

	d.WriteRecords("alarms", row("nospace", "2"))
	index := d.WriteRecords("users", row("alice", "2"))
	require.Equal(t, []string{"users"}, cache.Invalidate(index, []string{"users"}))
	require.Equal(t, index, cache.Index())
	require.EqualValues(t, 2, versionOf("users"))
	require.EqualValues(t, 1, versionOf("alarms"), "another table must stay in the cache")
	require.Equal(t, "1", string(before["alice"]), "rows that were returned must not change")

	require.ElementsMatch(t, []string{"users", "alarms"}, cache.Invalidate(index, nil))
	require.EqualValues(t, 2, versionOf("alarms"))
}

func TestWait(t *testing.T) {
	d, cache := newCache(t)
	waited := make(chan error)
	go func() { waited <- cache.Wait(t.Context(), "users", 1) }()
	cache.Invalidate(d.WriteRecords("users", row("alice", "1")), []string{"users"})
	cache.NotifyChanged()
	require.NoError(t, <-waited)

	go func() { waited <- cache.Wait(t.Context(), "users", 2) }()
	d.Env.Stop()
	require.ErrorIs(t, <-waited, group.ErrStopped)
	_, _, err := cache.Get("unread")
	require.ErrorIs(t, err, group.ErrStopped, "a stopped member must not read its database")
}

func TestCheckVersion(t *testing.T) {
	d, cache := newCache(t)
	d.WriteRecords("users", row("alice", "1"))
	d.WriteRecords("users", row("bob", "1"))
	require.NoError(t, cache.CheckVersion(evaluate.TableVersion{}))
	require.ErrorIs(t, cache.CheckVersion(evaluate.TableVersion{Table: "users", Version: 1}), evaluate.ErrRecordsChanged)
	require.NoError(t, cache.CheckVersion(evaluate.TableVersion{Table: "users", Version: 2}))
	require.NoError(t, cache.CheckVersion(evaluate.TableVersion{Table: "users", Version: 3}), "this member may lag")
}
