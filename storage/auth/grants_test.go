package auth

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

// at makes a change at a revision of the store.
func at(revision int64, c change) change {
	return func(st *State) ([]Write, error) {
		writes, err := c(st)
		if err != nil {
			return nil, err
		}
		return st.DateGrants(writes, func() (int64, error) { return revision, nil })
	}
}

func datedTable(t *testing.T) *State {
	t.Helper()
	return new(table).do(t,
		addUser(Root), grantRole(Root, Root), addUser("alice"), addUser("bob"), addRole("one"), addRole("two"), enable,
		grantPermission("one", ReadOnly, "undated", ""), grantRole("alice", "one"),
		at(10, grantPermission("one", ReadOnly, "a", "c")),
		at(15, grantPermission("one", WriteOnly, "w", "")),
		at(20, grantPermission("two", ReadWrite, "b", "e")),
		at(30, grantRole("alice", "two")),
		at(40, grantPermission("one", ReadWrite, "a", "c")),
		at(50, grantPermission("one", ReadWrite, "w", "")),
		at(60, grantPermission("two", ReadOnly, "a", "b")),
		at(70, grantRole("bob", "one")),
	)
}

func TestReadableSince(t *testing.T) {
	st := datedTable(t)
	for _, c := range []struct {
		user, key, end string
		want           int64
	}{
		{"alice", "undated", "", 0},
		{"alice", "a", "c", 10},
		{"alice", "b", "", 10},
		{"alice", "c", "", 30},
		{"alice", "a", "f", 30},
		{"alice", "w", "", 50},
		{"alice", "\x00", "\x00", 50},
		{"alice", "x", "\x00", 0},
		{"bob", "undated", "", 70},
		{Root, "a", "", 0},
	} {
		require.Equal(t, c.want, st.ReadableSince(c.user, []byte(c.key), []byte(c.end)), "%+v", c)
	}
}

// A revocation must work even if the store's revision cannot be read. A grant must not.
func TestOnlyGrantsNeedTheRevision(t *testing.T) {
	st := datedTable(t)
	failure := errors.New("no quorum")
	date := func(c change) error {
		writes, err := c(st)
		require.NoError(t, err)
		_, err = st.DateGrants(writes, func() (int64, error) { return 0, failure })
		return err
	}
	require.NoError(t, date(revokeRole("alice", "two")))
	require.NoError(t, date(revokePermission("one", "a", "c")))
	require.ErrorIs(t, date(grantRole("bob", "two")), failure)
}

func TestSnapshotKeepsDatesOfGrants(t *testing.T) {
	buckets, err := datedTable(t).Buckets()
	require.NoError(t, err)
	restored := func() *State {
		return new(table).do(t, func(*State) ([]Write, error) { return FromBuckets(buckets) })
	}
	require.EqualValues(t, 10, restored().ReadableSince("alice", []byte("a"), nil))
	require.EqualValues(t, 70, restored().ReadableSince("bob", []byte("a"), nil))

	buckets[bucketAuth][rowRevision][7]++ // etcd has changed a role.
	require.Zero(t, restored().ReadableSince("alice", []byte("a"), nil))
}

func TestCheckToken(t *testing.T) {
	tb := new(table)
	before := tb.do(t, addUser(Root), grantRole(Root, Root), addUser("alice"), addUser("bob"), enable).Revision()
	st := tb.do(t, grantRole("bob", Root))
	require.NoError(t, st.CheckToken(Identity{"alice", st.Revision()}))
	require.NoError(t, st.CheckToken(Identity{Root, before}))
	for _, refused := range []Identity{{"alice", before}, {"bob", before}, {"deleted", before}, {Root, 1}, {Root, st.Revision() + 1}} {
		require.ErrorIs(t, st.CheckToken(refused), ErrAuthOldRevision, "%+v", refused)
	}
}
