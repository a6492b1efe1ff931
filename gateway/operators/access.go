package operators

import (
	"context"
	"errors"
	"net/http"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/endpoints/handlers/responsewriters"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/internal/users"
	"github.com/pebbledash/pebbledash/gateway/serving/httpaccess"
	"github.com/pebbledash/pebbledash/storage/route"
)

// caller is a user of the store (not of kube-apiserver) who has sent a request.
type caller struct {
	user.DefaultInfo
	gateway.Caller
	// seesValues is set if the user is allowed to see stored values.
	seesValues bool
}

// directAuthenticator authenticates users of the store who connect without kube-apiserver.
type directAuthenticator struct{ *Config }

// remoteUserHeader holds the client's user name in a request that kube-apiserver has proxied.
const remoteUserHeader = "X-Remote-User"

// errAnonymous is returned for a direct request without credentials if Config.Kubeconfig is set. Serving such a request
// would bypass kube-apiserver's RBAC.
var errAnonymous = errors.New("credentials are required because --operators-kubeconfig is set: connect through " +
	"kube-apiserver, present a client certificate, or log in as a Pebbledash user")

// identify authenticates a request that did not come through kube-apiserver.
func (d directAuthenticator) identify(r *http.Request) (gateway.Caller, error) {
	if err := d.Verify(r); err != nil {
		return gateway.Caller{}, err
	}
	by, err := d.Caller(r)
	if err == nil && d.Kubeconfig != "" && !by.IsKnown(r) {
		err = errAnonymous
	}
	return by, err
}

// refuseForeignPages refuses cross-site requests. Otherwise any web page could open a WebSocket with its visitor's
// credentials.
func (d directAuthenticator) refuseForeignPages(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The Origin header must match the request's host. Requests proxied by kube-apiserver are exempt, because the
		// browser sent them to a different host. We recognize them by the X-Remote-User header. This is safe, because
		// browsers do not let a foreign page set that header.
		if _, proxied := r.Header[remoteUserHeader]; !proxied && httpaccess.HasForeignOrigin(r) {
			http.Error(w, "cross-site requests are refused", http.StatusForbidden)
		} else if d.CheckHost(w, r) {
			next.ServeHTTP(w, r)
		}
	})
}

var errLoginUnavailable = errors.New("this member cannot check credentials now; try again, or use another member")

// badLoginKey marks the context of a request whose login has failed, so that the slow password check is not repeated.
type badLoginKey struct{}

// withLogin answers 503 if a request's password cannot be checked. Without this filter, k8s.io/apiserver would answer
// 401, as if the password were wrong.
func (d directAuthenticator) withLogin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, _, hasPassword := r.BasicAuth(); hasPassword {
			ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
			_, ok, err := d.AuthenticateRequest(r.WithContext(ctx))
			cancel()
			if err != nil {
				answer := responsewriters.ErrorToAPIStatus(apierrors.NewServiceUnavailable(err.Error()))
				w.Header().Set("Connection", "close") // k8s.io/apiserver also hangs up on unauthenticated clients.
				responsewriters.WriteRawJSON(http.StatusServiceUnavailable, answer, w)
				return
			}
			if !ok {
				r = r.WithContext(context.WithValue(r.Context(), badLoginKey{}, true))
			}
		}
		next.ServeHTTP(w, r)
	})
}

// AuthenticateRequest implements authenticator.Request.
func (d directAuthenticator) AuthenticateRequest(r *http.Request) (*authenticator.Response, bool, error) {
	if _, proxied := r.Header[remoteUserHeader]; proxied {
		// Proxied requests are the job of another authenticator. Decline them here, so that a Kubernetes user is never
		// mistaken for a Pebbledash user.
		return nil, false, nil
	}
	if r.Context().Value(badLoginKey{}) != nil {
		return nil, false, nil
	}
	by, err := d.identify(r)
	switch {
	case users.IsLoginUnavailable(err):
		return nil, false, errLoginUnavailable
	case err != nil:
		return nil, false, nil //nolint:nilerr // The credentials are bad, which k8s.io/apiserver need not log.
	}
	name := by.User()
	if name == "" {
		name = user.Anonymous // Authentication is off.
	}
	return &authenticator.Response{User: &caller{user.DefaultInfo{Name: name, Groups: []string{user.AllAuthenticated}}, by, by.MaySeeValues(r)}}, true, nil
}

// readOnly returns an authorizer that denies all writes. The authorizer lets Pebbledash users read, because the
// handlers check their permissions later. If a Kubernetes user wants to read, the fallback authorizer decides. A nil
// fallback denies the read.
func readOnly(fallback authorizer.Authorizer) authorizer.Authorizer {
	return authorizer.AuthorizerFunc(func(ctx context.Context, attributes authorizer.Attributes) (authorizer.Decision, string, error) {
		if !attributes.IsReadOnly() {
			return authorizer.DecisionDeny, "this API is read-only", nil
		}
		if _, ok := attributes.GetUser().(*caller); ok {
			return authorizer.DecisionAllow, "", nil
		}
		if fallback == nil {
			return authorizer.DecisionDeny, "", nil
		}
		return fallback.Authorize(ctx, attributes)
	})
}

// mayRead reports whether the caller may see the resource that o describes. kube-apiserver has already authorized
// Kubernetes users, but only for their own control plane.
func (c *counter) mayRead(ctx context.Context, o object) bool {
	path, ok := c.paths.Load(o.GetName())
	if !ok {
		return false
	}
	p, _ := path.(string)
	userInfo, _ := request.UserFrom(ctx)
	by, ok := userInfo.(*caller)
	if !ok {
		prefix, err := c.chooser.prefixFor(ctx)
		return o.GetName() == route.OtherName || (err == nil && strings.HasPrefix(p, prefix.Root()))
	}
	// By default, require the right to read all keys.
	key := []byte{0}
	end := []byte{0}
	if p != "" {
		key = []byte(p)
		end = route.PathEnd([]byte(p))
	}
	// Permissions may have changed while the keys were counted, so check the current permissions too.
	return by.MayRead(key, end) && by.RecheckRange(key, end) == nil
}
