package users

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/auth"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// journalStore is a store that remembers all changes. changes[v] leads from version v to the next.
type journalStore struct {
	*fakeStore
	changes [][]mvcc.RecordWrite
}

func (s *journalStore) WriteRecords(ctx context.Context, table string, version int64, writes []mvcc.RecordWrite) (int64, error) {
	now, err := s.fakeStore.WriteRecords(ctx, table, version, writes)
	if err == nil {
		s.changes = append(s.changes, writes)
	}
	return now, err
}

func (s *journalStore) RecordChanges(_ string, since int64) (int64, []mvcc.RecordWrite, bool) {
	return s.version, slices.Concat(s.changes[since:]...), true
}

func addRole(name string) change {
	return func(st *auth.State) ([]auth.Write, error) { return st.AddRole(name) }
}

func TestChangesDoNotReadTheTable(t *testing.T) {
	a, store := newAuthority(t)
	a.cfg.Store = &journalStore{fakeStore: store}
	a.Current()
	store.onRead = func() { t.Error("the whole table was read") }
	enable(t, a)
	root := logIn(t, a, auth.Root)
	store.waits = 0
	require.NoError(t, a.Change(root, addRole("new")))
	require.Zero(t, store.waits, "the write itself shows that the copy was current")
	a.Invalidate()
	require.Equal(t, []string{"new", "role"}, a.Current().Roles())

	store.onRead = nil
	require.NoError(t, a.write(root, a.Current(), []auth.Write{{Key: "role/bad", Value: []byte("{")}}))
	a.Invalidate()
	require.True(t, a.Current().DeniesAll())
}

func TestConcurrentChangesDoNotStartOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients = 20
		a, _ := newAuthority(t)
		var attempts atomic.Int32
		proceed := make(chan struct{})
		for i := range clients {
			go func() {
				assert.NoError(t, a.Change(t.Context(), func(st *auth.State) ([]auth.Write, error) {
					attempts.Add(1)
					<-proceed
					return st.AddRole(fmt.Sprint("role-", i))
				}))
			}()
		}
		synctest.Wait()
		require.EqualValues(t, 1, attempts.Load(), "the others wait before they read the table")
		close(proceed)
		synctest.Wait()
		latest, err := a.latest(t.Context())
		require.NoError(t, err)
		require.Len(t, latest.Roles(), clients)
	})
}

func TestChangeOnLaggingMember(t *testing.T) {
	a, _ := newAuthority(t)
	enable(t, a)
	root := logIn(t, a, auth.Root)
	apply(t, a, func(st *auth.State) ([]auth.Write, error) { return st.RevokeRole("alice", "role") })
	require.NoError(t, a.Change(root, func(st *auth.State) ([]auth.Write, error) { return st.GrantRole("alice", "role") }))
	st, err := a.latest(root)
	require.NoError(t, err)
	alice, err := st.User("alice")
	require.NoError(t, err)
	require.True(t, alice.HasRole("role"), "the outdated copy has called for no write")

	apply(t, a, func(st *auth.State) ([]auth.Write, error) { return st.DeleteRole("role") })
	require.NoError(t, a.Change(root, addRole("role")), "only the outdated copy has the role")

	apply(t, a, func(st *auth.State) ([]auth.Write, error) { return st.ChangePassword(auth.Root, nil) })
	require.ErrorIs(t, a.Change(root, addRole("new")), auth.ErrInvalidAuthToken)
}

// comparingClock calls a function when a comparison of a password begins.
type comparingClock struct {
	clock.Real
	onCompare func()
}

func (c comparingClock) Now() time.Time {
	c.onCompare()
	return c.Real.Now()
}

func TestLoginDuringChange(t *testing.T) {
	logInDuring := func(c change) (comparisons int, err error) {
		a, _ := newAuthority(t)
		enable(t, a)
		a.cfg.Clock = comparingClock{onCompare: func() {
			if comparisons++; comparisons == 1 {
				apply(t, a, c)
			}
		}}
		token, err := a.Authenticate(t.Context(), "alice", "password")
		if err == nil {
			_, err = a.IdentifyLatest(withToken(t.Context(), token))
		}
		return comparisons, err
	}
	comparisons, err := logInDuring(addRole("new"))
	require.NoError(t, err)
	require.Equal(t, 1, comparisons)
	_, err = logInDuring(func(st *auth.State) ([]auth.Write, error) { return st.ChangePassword("alice", nil) })
	require.ErrorIs(t, err, auth.ErrAuthFailed)
	_, err = logInDuring(func(st *auth.State) ([]auth.Write, error) { return st.DeleteUser("alice") })
	require.ErrorIs(t, err, auth.ErrAuthFailed)
}
