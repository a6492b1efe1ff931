package migrationsvc

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway/migrationpb"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// etcd has no dates of grants, so a mirror dates each grant when it first copies it.
func TestMirrorDatesNewGrants(t *testing.T) {
	existing := map[string][]byte{
		"meta":     []byte(`{"enabled":true,"revision":5}`),
		"role/a":   []byte(`{"name":"a","permissions":[{"type":0,"key":"YQ=="}]}`),
		"user/old": []byte(`{"name":"old","roles":["a"],"since":5}`),
	}
	source := []*migrationpb.Row{{Key: "user/new", Value: []byte(`{"name":"new","roles":["a"],"since":5}`)}}
	for key, value := range existing {
		source = append(source, &migrationpb.Row{Key: key, Value: value})
	}
	for _, revision := range []int64{10, 20} {
		state, err := auth.Load(0, existing)
		require.NoError(t, err)
		// The copy lags behind its source.
		writes, err := userTable{state, existing}.writesFor(&migrationpb.ReplaceUsersRequest{Rows: source, SourceRevision: revision}, 2)
		require.NoError(t, err)
		for _, w := range writes {
			existing[w.Key] = w.Value
		}
		state, err = auth.Load(0, existing)
		require.NoError(t, err)
		require.Zero(t, state.ReadableSince("old", []byte("a"), nil))
		require.EqualValues(t, 10, state.ReadableSince("new", []byte("a"), nil))
	}
}

// Users that the source lacks are deleted. The secret of tokens stays, unless the source has gone back.
func TestSurplusUsersAreDeleted(t *testing.T) {
	meta := []byte(`{"enabled":true,"revision":5}`)
	existing := map[string][]byte{"meta": meta, "secret": []byte("s"), "user/surplus": []byte(`{"name":"surplus"}`)}
	state, err := auth.Load(0, existing)
	require.NoError(t, err)
	for isRestored, want := range map[bool][]auth.Write{false: {{Key: "user/surplus"}}, true: {{Key: "secret"}, {Key: "user/surplus"}}} {
		r := &migrationpb.ReplaceUsersRequest{Rows: []*migrationpb.Row{{Key: "meta", Value: meta}}, PasswordsMayDiffer: isRestored}
		writes, err := userTable{state, existing}.writesFor(r, 2)
		require.NoError(t, err)
		require.Equal(t, want, writes)
	}
}
