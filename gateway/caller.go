package gateway

import (
	"context"
	"crypto/sha256"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/pebbledash/pebbledash/storage/auth"
)

// Caller is somebody who asks over HTTP, as a user of the store.
type Caller struct{ by asker }

// User is the name of the user; empty where nobody has to say who they are.
func (c Caller) User() string { return c.by.who.User }

// MayRead says whether the caller may read the keys from key to end.
func (c Caller) MayRead(key, end []byte) bool { return c.by.CheckRange(c.by.who, key, end) == nil }

// Visible is MayRead of one key, for member.VersionsRequest.
func (c Caller) Visible(key []byte) (bool, error) { return c.MayRead(key, nil), nil }

// IsKnown reports whether a request comes from a user, or with a verified certificate.
func (c Caller) IsKnown(r *http.Request) bool {
	return c.User() != "" || r.TLS != nil && len(r.TLS.VerifiedChains) > 0
}

// MaySeeValues says whether a request may be answered with values of keys: one of a user, or with a
// certificate. While nobody has to say who they are, it must come from this machine, and not from a
// page that has given this machine a name of its own.
func (c Caller) MaySeeValues(r *http.Request) bool {
	return c.IsKnown(r) || isLocal(r) && isAddress(r.Host)
}

// isLocal says whether a request comes from this machine, by its loopback.
func isLocal(r *http.Request) bool {
	from, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && from.Addr().Unmap().IsLoopback()
}

// isAddress says whether a host is one that nobody else can have given a meaning.
func isAddress(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	_, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return err == nil || strings.EqualFold(host, "localhost")
}

// Caller says who asks: by a token or a password in the Authorization header, or by the
// common name of the certificate where that counts. The error is one of gRPC.
func (s *Server) Caller(r *http.Request) (Caller, error) {
	ctx := r.Context()
	md := metadata.MD{}
	if name, password, ok := r.BasicAuth(); ok && s.auth.current().Enabled() {
		token, err := s.logIn(ctx, name, password)
		if err != nil {
			return Caller{}, err
		}
		md.Set(rpctypes.TokenFieldNameGRPC, token)
	} else if token, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer "); ok {
		md.Set(rpctypes.TokenFieldNameGRPC, token)
	}
	ctx = metadata.NewIncomingContext(ctx, md)
	if r.TLS != nil {
		ctx = peer.NewContext(ctx, &peer.Peer{AuthInfo: credentials.TLSInfo{State: *r.TLS}})
	}
	by, err := s.auth.asker(ctx)
	if err == nil {
		err = somebody(by)
	}
	if err == nil && by.Enabled() {
		_, err = by.User(by.who.User) // A certificate or a JSON Web Token outlives its user.
	}
	if err == nil && by.Enabled() && by.who.Revision < by.Revision() {
		err = auth.ErrAuthOldRevision // Such a token permits nothing, so every list would be empty.
	}
	return Caller{by}, toGRPC(err)
}

// logIn returns a token for a user. To compare a password takes long on purpose, and
// browsers and kubectl send it with each request: tokens are kept while they are good.
func (s *Server) logIn(ctx context.Context, name, password string) (string, error) {
	key := sha256.Sum256([]byte(name + "\x00" + password))
	if token, ok := s.logins.get(key); ok {
		// A JSON Web Token stays valid after a change of users and roles, but permits nothing.
		st := s.auth.current()
		if who, good := s.auth.tokens.Verify(st, token); good && who.Revision >= st.Revision() {
			return token, nil
		}
	}
	conn, err := s.inner.dial()
	if err != nil {
		return "", toGRPC(err)
	}
	answer, err := pb.NewAuthClient(conn).Authenticate(ctx, &pb.AuthenticateRequest{Name: name, Password: password})
	if err != nil {
		return "", err
	}
	s.logins.put(key, answer.Token)
	return answer.Token, nil
}

// maxLogins bounds the tokens that are kept. Who is forgotten logs in again.
const maxLogins = 256

// logins are tokens by a hash of name and password.
type logins struct {
	mu     sync.Mutex
	tokens map[[sha256.Size]byte]string
}

func (l *logins) get(key [sha256.Size]byte) (string, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	token, ok := l.tokens[key]
	return token, ok
}

func (l *logins) put(key [sha256.Size]byte, token string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.tokens == nil || len(l.tokens) >= maxLogins {
		l.tokens = map[[sha256.Size]byte]string{}
	}
	l.tokens[key] = token
}
