package users

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/storage/auth"
)

// unreadableStore is a Store whose tables cannot be read.
type unreadableStore struct{ Store }

func (unreadableStore) Records(string) (int64, map[string][]byte, error) {
	return 0, nil, errors.New("the disk has failed")
}

// If the users change during a request and cannot be read, the change might be a revocation. So the request ends.
func TestRecheckWithUnreadableUsers(t *testing.T) {
	a, store := newAuthority(t)
	anonymous, err := a.Identify(t.Context())
	require.NoError(t, err)
	enable(t, a)
	alice, err := a.Identify(logIn(t, a, "alice"))
	require.NoError(t, err)
	root, err := a.Identify(logIn(t, a, auth.Root))
	require.NoError(t, err)
	key := []byte("a")

	a.cfg.Store = unreadableStore{store}
	a.Invalidate()
	require.ErrorIs(t, alice.RecheckRange(key, nil), auth.ErrPermissionDenied)
	require.Error(t, root.Recheck(Admin))
	require.ErrorIs(t, anonymous.RecheckRange(key, nil), auth.ErrUserEmpty)
	require.ErrorIs(t, anonymous.RecheckStream(&pb.RangeRequest{Key: key}), auth.ErrUserEmpty)

	a.cfg.Store = store
	require.NoError(t, alice.RecheckRange(key, nil))
	require.NoError(t, root.Recheck(Admin))
}

// A deleted user's request must not continue as a new user of the same name. But a certificate names the new user too.
func TestRecheckWithRecreatedUser(t *testing.T) {
	a, _ := newAuthority(t)
	a.cfg.ClientCertAuth = true
	enable(t, a)
	byToken, err := a.Identify(logIn(t, a, "alice"))
	require.NoError(t, err)
	state := tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: "alice"}}}}}
	byCertificate, err := a.Identify(peer.NewContext(t.Context(), &peer.Peer{AuthInfo: credentials.TLSInfo{State: state}}))
	require.NoError(t, err)

	apply(t, a,
		func(st *auth.State) ([]auth.Write, error) { return st.DeleteUser("alice") },
		func(st *auth.State) ([]auth.Write, error) { return st.AddUser("alice", nil, true) },
		func(st *auth.State) ([]auth.Write, error) { return st.GrantRole("alice", "role") },
	)
	a.Invalidate()
	require.ErrorIs(t, byToken.RecheckRange([]byte("a"), nil), auth.ErrInvalidAuthToken)
	require.NoError(t, byCertificate.RecheckRange([]byte("a"), nil))
}
