package operators

import (
	"context"
	"errors"
	"net/http"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/gateway/httpaccess"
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

// proxiedUser is the header that holds the client's user name in a request that kube-apiserver has proxied.
const proxiedUser = "X-Remote-User"

// errAnonymous refuses a direct request without credentials if Config.Kubeconfig is set. Serving it would circumvent
// kube-apiserver's RBAC.
var errAnonymous = errors.New("credentials are required because --operators-kubeconfig is set: connect through " +
	"kube-apiserver, present a client certificate, or log in as a Pebbledash user")

// identify authenticates a request that did not come through kube-apiserver.
func (d directAuthenticator) identify(r *http.Request) (gateway.Caller, error) {
	if err := d.Verify(r); err != nil {
		return gateway.Caller{}, err
	}
	who, err := d.Caller(r)
	if err == nil && d.Kubeconfig != "" && !who.IsKnown(r) {
		err = errAnonymous
	}
	return who, err
}

// refuseForeignPages refuses cross-site requests. Otherwise any web page could open a WebSocket with its visitor's
// credentials.
func (d directAuthenticator) refuseForeignPages(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The Origin header must match the request's host. Requests proxied by kube-apiserver are exempt, because the
		// browser sent them to a different host. We recognize them by the X-Remote-User header. This is safe, because
		// browsers do not let a foreign page set that header.
		if _, proxied := r.Header[proxiedUser]; !proxied && httpaccess.HasForeignOrigin(r) {
			http.Error(w, "cross-site requests are refused", http.StatusForbidden)
		} else if d.CheckHost(w, r) {
			next.ServeHTTP(w, r)
		}
	})
}

// AuthenticateRequest implements authenticator.Request.
func (d directAuthenticator) AuthenticateRequest(r *http.Request) (*authenticator.Response, bool, error) {
	if _, proxied := r.Header[proxiedUser]; proxied {
		// Proxied requests are the job of another authenticator. Decline them here, so that a Kubernetes user is never
		// mistaken for a Pebbledash user.
		return nil, false, nil
	}
	who, err := d.identify(r)
	switch status.Code(err) {
	case codes.OK:
	case codes.Unavailable, codes.DeadlineExceeded:
		return nil, false, err // k8s.io/apiserver logs the error, and still answers 401.
	default:
		return nil, false, nil // The credentials are bad, or this member refused to check them.
	}
	name := who.User()
	if name == "" {
		name = user.Anonymous // Authentication is off.
	}
	return &authenticator.Response{User: &caller{user.DefaultInfo{Name: name, Groups: []string{user.AllAuthenticated}}, who, who.MaySeeValues(r)}}, true, nil
}

// readOnly returns an authorizer that denies all writes. Reads depend on the kind of user. A Pebbledash user is let
// through, because the handlers check that user's permissions later. A Kubernetes user may read only if a fallback
// authorizer is given and allows it.
func readOnly(fallback authorizer.Authorizer) authorizer.Authorizer {
	return authorizer.AuthorizerFunc(func(ctx context.Context, what authorizer.Attributes) (authorizer.Decision, string, error) {
		if !what.IsReadOnly() {
			return authorizer.DecisionDeny, "this API is read-only", nil
		}
		if _, ok := what.GetUser().(*caller); ok {
			return authorizer.DecisionAllow, "", nil
		}
		if fallback == nil {
			return authorizer.DecisionDeny, "", nil
		}
		return fallback.Authorize(ctx, what)
	})
}

// mayRead reports whether the caller may see the resource that o describes. It checks only Pebbledash users, because
// kube-apiserver has already authorized Kubernetes users.
func (c *counter) mayRead(ctx context.Context, o object) bool {
	who, _ := request.UserFrom(ctx)
	by, ok := who.(*caller)
	if !ok {
		return true
	}
	path, ok := c.paths.Load(o.GetName())
	if !ok {
		return false
	}
	key, end := []byte{0}, []byte{0} // By default, require the right to read all keys.
	if p, _ := path.(string); p != "" {
		key, end = []byte(p), []byte(p[:len(p)-1]+string(rune('/'+1)))
	}
	// Permissions may have changed while the keys were counted, so check the current permissions too.
	return by.MayRead(key, end) && by.RecheckRange(key, end) == nil
}
