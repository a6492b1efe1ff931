package users

import (
	"context"
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/auth"
)

// stuckStore is a member that applies no more changes.
type stuckStore struct {
	*fakeStore
	// clusterVersion is the version of the table that the leader reports, or 0 if the leader does not answer.
	clusterVersion int64
}

func (s stuckStore) AwaitRecords(context.Context, string) (int64, error) {
	return s.clusterVersion, context.DeadlineExceeded
}

func TestLaggingMemberCatchesUpOrRefuses(t *testing.T) {
	a, store := newAuthority(t)
	enable(t, a)
	root := logIn(t, a, auth.Root)
	old := &fakeStore{version: store.version, rows: maps.Clone(store.rows)}
	apply(t, a, func(st *auth.State) ([]auth.Write, error) { return st.ChangePassword(auth.Root, nil) })

	a.cfg.Store = stuckStore{fakeStore: old}
	_, err := a.Check(root, Admin)
	require.NoError(t, err, "a member without a quorum keeps its users")

	a.cfg.Store = stuckStore{old, store.version}
	_, err = a.Check(root, Admin)
	require.ErrorIs(t, err, errBehind)

	a.cfg.Store = store
	_, err = a.Check(root, Admin)
	require.ErrorIs(t, err, auth.ErrInvalidAuthToken)
}

func TestJoiningMemberDoesNotAssumeThatThereAreNoUsers(t *testing.T) {
	a, store := newAuthority(t)
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", http.NoBody)
	a.cfg.Store = stuckStore{store, 5}
	_, err := a.IdentifyHTTP(r, nil)
	require.True(t, IsLoginUnavailable(err), "%v", err)
	_, err = a.CheckRecent(t.Context(), Admin)
	require.ErrorIs(t, err, errBehind)

	// A cluster without users is asked only once.
	a.cfg.Store = store
	for range 3 {
		_, err = a.IdentifyHTTP(r, nil)
		require.NoError(t, err)
		_, err = a.Check(t.Context(), Authenticated)
		require.NoError(t, err)
	}
	require.Equal(t, 1, store.waits)
}
