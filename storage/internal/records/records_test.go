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

func changeOfUsers(version int64, writes ...mvcc.RecordWrite) []mvcc.RecordChange {
	return []mvcc.RecordChange{{Table: "users", Version: version, Writes: writes}}
}

func TestChanges(t *testing.T) {
	d, cache := newCache(t)
	requireChanges := func(since, version int64, want ...mvcc.RecordWrite) {
		t.Helper()
		got, writes, ok := cache.Changes("users", since)
		require.True(t, ok)
		require.Equal(t, version, got)
		require.Equal(t, want, writes)
	}
	isKnown := func(since int64) bool {
		_, _, ok := cache.Changes("users", since)
		return ok
	}
	read := func() {
		_, _, err := cache.Read("users")
		require.NoError(t, err)
	}
	require.False(t, isKnown(0))
	index := d.WriteRecords("users", row("alice", "1"))
	read()
	cache.Apply(index, changeOfUsers(1, row("alice", "1")))
	requireChanges(1, 1)
	require.False(t, isKnown(0), "the table was read after the change")
	require.False(t, isKnown(2))

	cache.Apply(d.WriteRecords("users", row("bob", "1")), changeOfUsers(2, row("bob", "1")))
	read()
	// The next changes do not reach the store, so reading it would give a wrong version.
	cache.Apply(index, changeOfUsers(3, mvcc.RecordWrite{Key: "bob"}))
	requireChanges(1, 3, row("bob", "1"), mvcc.RecordWrite{Key: "bob"})
	require.ErrorIs(t, cache.CheckVersion(evaluate.TableVersion{Table: "users", Version: 2}), evaluate.ErrRecordsChanged)
	require.NoError(t, cache.Wait(t.Context(), "users", 3))

	const last = 3 + maxRecentChanges
	for version := int64(4); version <= last; version++ {
		cache.Apply(index, changeOfUsers(version))
	}
	require.True(t, isKnown(3))
	require.False(t, isKnown(2))
	half := mvcc.RecordWrite{Key: "large", Value: make([]byte, maxRecentBytes/2)}
	cache.Apply(index, append(changeOfUsers(last+1, half), changeOfUsers(last+2, half)...))
	requireChanges(last+1, last+2, half)
	require.False(t, isKnown(last))
	cache.Apply(index, changeOfUsers(last+3, half, half))
	require.False(t, isKnown(last+2))
	cache.Apply(index, changeOfUsers(last+5))
	require.False(t, isKnown(last+3), "a change is missing")

	read()
	cache.Invalidate(index)
	require.False(t, isKnown(2))
}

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
	require.Equal(t, []string{"users"}, cache.Apply(index, changeOfUsers(2, row("alice", "2"))))
	require.Equal(t, index, cache.Index())
	require.EqualValues(t, 2, versionOf("users"))
	require.EqualValues(t, 1, versionOf("alarms"), "another table must stay in the cache")
	require.Equal(t, "1", string(before["alice"]), "rows that were returned must not change")

	require.ElementsMatch(t, []string{"users", "alarms"}, cache.Invalidate(index))
	require.EqualValues(t, 2, versionOf("alarms"))
}

func TestWait(t *testing.T) {
	d, cache := newCache(t)
	waited := make(chan error)
	go func() { waited <- cache.Wait(t.Context(), "users", 1) }()
	cache.Apply(d.WriteRecords("users", row("alice", "1")), changeOfUsers(1, row("alice", "1")))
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
