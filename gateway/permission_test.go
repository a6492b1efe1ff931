package gateway

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
)

// loginStore keeps the context of the latest login.
type loginStore struct {
	*fakeStore
	latest atomic.Pointer[context.Context]
}

func (s *loginStore) AwaitRecords(ctx context.Context, table string) (int64, error) {
	s.latest.Store(&ctx)
	return s.fakeStore.AwaitRecords(ctx, table)
}

// The server checks an HTTP Basic password by making a login call to itself. This call must carry the client's address,
// so that admission control can tell clients apart. It must not carry the client's certificate or token.
func TestBasicLoginHasTheClientsAddress(t *testing.T) {
	store := &loginStore{fakeStore: newFakeStore()}
	s, addr := serve(t, Config{BcryptCost: bcrypt.MinCost, ClientCertAuth: true}, store)
	populate(t, s, pb.NewAuthClient(dial(t, addr)))

	chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: "root"}}}
	state := tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
	ctx := peer.NewContext(testContext(t), &peer.Peer{AuthInfo: credentials.TLSInfo{State: state}})
	ctx = metadata.NewIncomingContext(ctx, metadata.Pairs(rpctypes.TokenFieldNameGRPC, "secret"))
	// The addresses are only labels: the requests do not pass through a network.
	for remote, want := range map[string]string{
		"192.0.2.1:1000":     "192.0.2.1",
		"[2001:db8::1]:1000": "2001:db8::1",
		// A Unix socket client has no IP address. The server logs in for the client over an in-process connection, so
		// the store sees that connection's address.
		"@": "",
	} {
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil)
		r.RemoteAddr = remote
		r.TLS = &state
		r.Header.Set("X-Forwarded-For", "192.0.2.9")
		r.SetBasicAuth("alice", "guess")
		_, err := s.Caller(r)
		requireRPC(t, rpctypes.ErrGRPCAuthFailed, err)

		login := *store.latest.Load()
		p, ok := peer.FromContext(login)
		require.True(t, ok)
		require.Equal(t, want, p.Addr.String())
		require.Equal(t, "nobody", callerOf(login))
		require.Empty(t, metadata.ValueFromIncomingContext(login, rpctypes.TokenFieldNameGRPC))
	}
}

// A password that a stopping server cannot check must not look like a wrong password.
func TestBasicLoginAfterStop(t *testing.T) {
	s, _ := serve(t, Config{}, newFakeStore())
	s.Close()
	_, err := s.logIn(testContext(t), "127.0.0.1:1", "alice", "alice")
	requireRPC(t, rpctypes.ErrGRPCStopped, err)
}
