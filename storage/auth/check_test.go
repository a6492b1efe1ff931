package auth

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// identityOf returns a user's Identity at the revision of st.
func identityOf(st *State, user string) Identity {
	return Identity{User: user, Revision: st.Revision()}
}

func TestCheckRange(t *testing.T) {
	tb := sampleTable(t)
	st := tb.do(
		t, grantPermission("reader", ReadOnly, "c", "e"), grantPermission("reader", ReadOnly, "e", "g"), grantPermission("reader", ReadWrite, "f", "i"),
		grantPermission("reader", WriteOnly, "m", ""), grantPermission("reader", ReadOnly, "x", "\x00"), grantPermission("reader", 9, "k", "l"), enable,
	)
	for _, c := range []struct {
		key, end    string
		read, write bool
	}{
		{"a", "", true, false},
		{"a", "a\x00", true, false},
		{"a\x00", "", false, false},
		{"a", "b", false, false},
		{"c", "", true, false},
		{"c", "i", true, false}, // spans three adjacent or overlapping permissions
		{"c", "i\x00", false, false},
		{"c", "\x00", false, false},
		{"b", "d", false, false},
		{"f", "i", true, true},
		{"e", "i", true, false},
		{"h", "", true, true},
		{"i", "", false, false},
		{"k", "", false, false}, // an unknown permission type
		{"m", "", false, true},
		{"x", "\x00", true, false},
		{"z", "zz", true, false},
		{"\x00", "\x00", false, false},
		{"d", "c", true, false}, // a reversed range
		{"i", "c", false, false},
	} {
		t.Run(fmt.Sprintf("%q to %q", c.key, c.end), func(t *testing.T) {
			alice := identityOf(st, "alice")
			require.Equal(t, c.read, st.CheckRange(alice, []byte(c.key), []byte(c.end)) == nil)
			require.Equal(t, c.write, st.CheckDelete(alice, []byte(c.key), []byte(c.end)) == nil)
			if c.end == "" {
				require.Equal(t, c.write, st.CheckPut(alice, []byte(c.key)) == nil)
			}
			require.NoError(t, st.CheckDelete(identityOf(st, Root), []byte(c.key), []byte(c.end)))
			require.ErrorIs(t, st.CheckRange(identityOf(st, "bob"), []byte(c.key), []byte(c.end)), ErrPermissionDenied)
		})
	}
}

// TestSpans compares merged spans with a brute-force check of every key.
func TestSpans(t *testing.T) {
	const keys = 24
	key := func(i int) []byte { return []byte{byte(i + 1)} }
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 1))
		var s spans
		var in [keys + 1]bool // the last element stands for all greater keys
		for range r.IntN(6) {
			from := r.IntN(keys)
			to := from + 1 + r.IntN(keys-from)
			p := Permission{Key: key(from), End: key(to)}
			if r.IntN(5) == 0 {
				p.End = unboundedEnd
				to = keys + 1
			}
			s = append(s, spanOf(p))
			for i := from; i < to; i++ {
				in[i] = true
			}
		}
		s = s.merge()
		for i := 1; i < len(s); i++ {
			require.Negative(t, bytes.Compare(s[i-1].end, s[i].begin), "seed %d", seed)
		}
		for from := range keys {
			all := true
			for to := from + 1; to <= keys+1; to++ {
				all = all && in[to-1]
				end := unboundedEnd
				if to <= keys {
					end = key(to)
				}
				require.Equal(t, all, s.contain(key(from), end), "seed %d, %d to %d", seed, from, to)
			}
		}
	}
}

func TestCheckIdentity(t *testing.T) {
	tb := sampleTable(t)
	st := tb.do(t, enable)
	key := []byte("a")
	require.ErrorIs(t, st.CheckRange(Identity{}, key, nil), ErrUserEmpty)
	require.ErrorIs(t, st.CheckRange(identityOf(st, "mallory"), key, nil), ErrPermissionDenied)
	require.ErrorIs(t, st.CheckRange(identityOf(st, ""), key, nil), ErrPermissionDenied)
	before := identityOf(st, Root)
	st = tb.do(t, addRole("more"))
	require.ErrorIs(t, st.CheckPut(before, key), ErrAuthOldRevision)
	require.NoError(t, st.CheckAdmin(before), "administrators may be of any revision")

	require.ErrorIs(t, st.CheckAdmin(Identity{}), ErrUserEmpty)
	require.ErrorIs(t, st.CheckAdmin(identityOf(st, "mallory")), ErrUserNotFound)
	require.ErrorIs(t, st.CheckAdmin(identityOf(st, "alice")), ErrPermissionDenied)
	require.NoError(t, st.CheckUser(identityOf(st, "alice"), "alice"))
	require.ErrorIs(t, st.CheckUser(identityOf(st, "alice"), "bob"), ErrPermissionDenied)
	require.NoError(t, st.CheckRole(identityOf(st, "alice"), "reader"))
	require.ErrorIs(t, st.CheckRole(identityOf(st, "alice"), "more"), ErrPermissionDenied)
	require.ErrorIs(t, st.CheckRole(identityOf(st, "bob"), "reader"), ErrPermissionDenied)

	hash, err := st.Credentials("alice")
	require.NoError(t, err)
	require.Equal(t, "hash of alice", string(hash))
	_, err = st.Credentials("mallory")
	require.ErrorIs(t, err, ErrAuthFailed)
	_, err = st.Credentials("cert")
	require.ErrorIs(t, err, ErrNoPasswordUser)

	st = tb.do(t, disable)
	require.NoError(t, st.CheckPut(Identity{}, key))
	require.NoError(t, st.CheckAdmin(Identity{}))
	_, err = st.Credentials("alice")
	require.ErrorIs(t, err, ErrAuthNotEnabled)
}

// An old etcd may have stored a permission with an empty key. As in etcd, it grants nothing.
func TestEmptyKeyGrantsNothing(t *testing.T) {
	st := sampleTable(t).do(t, enable)
	st.roles.get("reader").Permissions = []Permission{{Type: ReadWrite, End: unboundedEnd}, {Type: ReadOnly, Key: []byte("b")}}
	alice := identityOf(st, "alice")
	require.NoError(t, st.CheckRange(alice, []byte("b"), nil))
	require.ErrorIs(t, st.CheckRange(alice, []byte("secret"), nil), ErrPermissionDenied)
}
