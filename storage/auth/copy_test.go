package auth

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// stateOf returns the state after all writes.
func stateOf(t *testing.T, all ...[]Write) *State {
	t.Helper()
	rows := map[string][]byte{}
	for _, writes := range all {
		for _, w := range writes {
			rows[w.Key] = w.Value
		}
	}
	st, err := Load(0, rows)
	require.NoError(t, err)
	return st
}

func TestWithPasswords(t *testing.T) {
	table := func(revision uint64, users ...User) []Write {
		writes := []Write{row(metaKey, metaRow{Enabled: true, Revision: revision})}
		for _, u := range users {
			writes = append(writes, userRow(&u))
		}
		return writes
	}
	old := stateOf(t, table(5, User{Name: "own", Password: []byte("old")}, User{Name: "bob", Password: []byte("bob")}))
	own := User{Name: "own", Password: []byte("accepted")}
	for name, c := range map[string]struct {
		listed             []Write
		isRestored, isSame bool
	}{
		"no change":                    {listed: table(5, own, User{Name: "bob"}), isSame: true},
		"a new revision":               {listed: table(6, own, User{Name: "bob"})},
		"other roles at that revision": {listed: table(5, own, User{Name: "bob", Roles: []string{"r"}})},
		"a restore":                    {listed: table(5, own, User{Name: "bob"}), isRestored: true},
	} {
		rows := old.WithPasswords(stateOf(t, c.listed), c.isRestored)
		got := stateOf(t, rows)
		require.Equal(t, !c.isSame, got.HasUnconfirmed(), name)
		hash, err := got.Credentials("own")
		require.NoError(t, err, name)
		require.Equal(t, c.isSame, string(hash) == "old", name)
		if _, err := got.Credentials("bob"); !c.isSame {
			require.ErrorIs(t, err, ErrUnconfirmed, name)
			require.True(t, stateOf(t, got.WithPasswords(stateOf(t, c.listed), false)).HasUnconfirmed(), "a second listing confirms nothing")
		}

		outdated := stateOf(t, rows, got.MarkOutdated())
		require.True(t, outdated.IsOutdated(), name)
		adopted := stateOf(t, rows, got.MarkOutdated(), outdated.Adopt())
		require.False(t, adopted.IsOutdated(), name)
		hash, err = adopted.Credentials("bob")
		require.NoError(t, err, name)
		require.Equal(t, "bob", string(hash), name)
	}
}
