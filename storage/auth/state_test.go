package auth

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// describe returns the rows of st, and what each user may do with the given keys.
func describe(t *testing.T, st *State, keys []string) []any {
	t.Helper()
	all := []any{st.Version(), st.secret, st.rowsOf(t)}
	for _, name := range st.Users() {
		for _, key := range keys {
			by := Identity{User: name, Revision: st.Revision()}
			all = append(all, st.CheckRange(by, []byte(key), nil), st.CheckPut(by, []byte(key)), st.ReadableSince(name, []byte(key), nil))
		}
	}
	return all
}

// After must agree with Load, and leave the earlier State as it was.
func TestAfter(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	names := []string{"a", "b", "c"}
	pick := func() string { return names[rng.IntN(len(names))] }
	changes := []change{
		func(st *State) ([]Write, error) { return st.AddUser(pick(), nil, true) },
		func(st *State) ([]Write, error) { return st.DeleteUser(pick()) },
		func(st *State) ([]Write, error) { return st.AddRole(pick()) },
		func(st *State) ([]Write, error) { return st.DeleteRole(pick()) },
		func(st *State) ([]Write, error) { return st.GrantRole(pick(), pick()) },
		func(st *State) ([]Write, error) { return st.RevokeRole(pick(), pick()) },
		func(st *State) ([]Write, error) {
			return st.GrantPermission(pick(), &Permission{Type: PermissionType(rng.IntN(3)), Key: []byte(pick())})
		},
		func(st *State) ([]Write, error) { return st.RevokePermission(pick(), []byte(pick()), nil) },
		func(st *State) ([]Write, error) { return st.Enable([]byte(pick())) },
		(*State).Disable,
		// A migration removes rows directly.
		func(*State) ([]Write, error) { return []Write{{Key: rolePrefix + pick()}}, nil },
		func(*State) ([]Write, error) { return []Write{{Key: metaKey}}, nil },
	}
	tb := new(table)
	st := tb.do(t, addUser(Root), func(st *State) ([]Write, error) { return st.GrantRole(Root, Root) })
	for step := range int64(3000) {
		// The lower of two draws favours the changes that build something up.
		writes, err := changes[min(rng.IntN(len(changes)), rng.IntN(len(changes)))](st)
		if err != nil {
			continue
		}
		writes, err = st.DateGrants(writes, func() (int64, error) { return step, nil })
		require.NoError(t, err)
		before := describe(t, st, names)
		tb.write(writes)
		next, err := st.After(tb.version, writes)
		require.NoError(t, err)
		require.Equal(t, describe(t, tb.state(t), names), describe(t, next, names), "step %d", step)
		require.Equal(t, before, describe(t, st, names), "step %d", step)
		st = next
	}
}

func TestAfterDoesNotCopyAllUsers(t *testing.T) {
	tb := new(table)
	for i := range 3000 {
		tb.write([]Write{userRow(&User{Name: fmt.Sprint(i)})})
	}
	st := tb.state(t)
	writes, err := st.AddUser("new", nil, true)
	require.NoError(t, err)
	require.Less(t, testing.AllocsPerRun(10, func() { _, err = st.After(st.Version()+1, writes) }), 50.0)
	require.NoError(t, err)
}
