package users

import (
	"context"
	"errors"
	"net/http"
	"net/netip"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway/serving/httpaccess"
	"github.com/pebbledash/pebbledash/storage/auth"
)

// A LogIn exchanges a password for a token. Password checks are expensive, so an implementation must go through the
// server's limit on concurrent requests (gateway/admission).
type LogIn func(ctx context.Context, name, password string) (token string, err error)

// IdentifyHTTP returns the caller of an HTTP request. The Authorization header overrides the client certificate.
func (a *Authority) IdentifyHTTP(r *http.Request, logIn LogIn) (Caller, error) {
	ctx := r.Context()
	st := a.Current()
	// HTTP is served from the start, when a joining member has not yet seen the cluster's users.
	if st.Version() > 0 || !a.hasConfirmed.Load() {
		var err error
		if st, err = a.recent(ctx); err != nil {
			return Caller{}, err
		}
	}
	md := metadata.MD{}
	if name, password, ok := r.BasicAuth(); ok && st.Enabled() {
		token, err := a.tokenFor(ctx, st, name, password, logIn)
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
	by, err := a.identifyFrom(ctx, st)
	if err == nil {
		err = Authenticated(by)
	}
	if err == nil && by.State.Enabled() {
		_, err = by.State.User(by.User()) // Check that the user still exists: a certificate or JSON Web Token can outlive its user.
	}
	if err == nil && by.State.Enabled() && by.Identity.Revision < by.State.Revision() {
		// Refuse an outdated token explicitly. Such a token grants no permissions, so the user would otherwise just see
		// empty lists.
		err = auth.ErrAuthOldRevision
	}
	return by, err
}

// IsLoginUnavailable reports whether err means that the member could not check the credentials. In that case
// the credentials may still be valid.
func IsLoginUnavailable(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.ResourceExhausted, codes.Internal:
		return true
	default:
		// A learner cannot check credentials. Its error has the same gRPC code as "user not found", so compare the
		// whole error and not just the code.
		return errors.Is(err, rpctypes.ErrGRPCNotSupportedForLearner)
	}
}

// IsKnown reports whether the request comes from an authenticated user or has a verified client certificate.
func (c Caller) IsKnown(r *http.Request) bool {
	return c.User() != "" || (r.TLS != nil && len(r.TLS.VerifiedChains) > 0)
}

// MaySeeValues reports whether the response to r may contain stored values.
func (c Caller) MaySeeValues(r *http.Request) bool {
	// An anonymous client must be local, and must address the server by IP or as localhost. Any other host name could
	// be a DNS rebinding attack.
	return c.IsKnown(r) || (isLocal(r) && isIPOrLocalhost(httpaccess.Hostname(r)))
}

// isLocal reports whether a request comes from a loopback address.
func isLocal(r *http.Request) bool {
	from, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && from.Addr().Unmap().IsLoopback()
}

func isIPOrLocalhost(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil || strings.EqualFold(host, "localhost")
}

// tokenFor exchanges a password for a token. It caches tokens, because password checks are slow and browsers and
// kubectl send the password with every request.
func (a *Authority) tokenFor(ctx context.Context, st *auth.State, name, password string, logIn LogIn) (string, error) {
	if token, ok := a.logins.get(name, password); ok {
		// Reuse the cached token only if it is valid and has the current auth revision. After a change of users or
		// roles, an older JSON Web Token passes Verify but no longer grants any permissions.
		if claims, valid := a.cfg.Tokens.Verify(st, token); valid && claims.Revision == st.Revision() {
			return token, nil
		}
	}
	token, err := logIn(ctx, name, password)
	if IsLoginUnavailable(err) {
		a.logFailedLogin(name, err) // An HTTP client is not told the cause.
	}
	if err != nil {
		return "", err
	}
	a.logins.put(name, password, token)
	return token, nil
}
