package operators

import (
	"context"
	"errors"
	"net/http"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/endpoints/filters"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
)

// gate authenticates and authorizes requests. k8s.io/apiserver calls it once per request, and a watch calls it
// again before each batch of events.
type gate struct {
	authenticator authenticator.Request
	authorizer    authorizer.Authorizer
}

var errRevoked = errors.New("the permission was revoked")

type originalRequestKey struct{}

// withOriginalRequest saves a copy of each request for gate.recheck, before authentication removes its credentials.
func withOriginalRequest(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		next.ServeHTTP(w, r.WithContext(context.WithValue(ctx, originalRequestKey{}, r.Clone(ctx))))
	})
}

// recheck repeats the authentication and authorization of the request that ctx belongs to. It returns a context
// with the user's current rights.
// REQUIRES: the request has gone through withOriginalRequest.
func (g *gate) recheck(ctx context.Context) (context.Context, error) {
	answer, ok, err := g.authenticator.AuthenticateRequest(ctx.Value(originalRequestKey{}).(*http.Request).Clone(ctx))
	if errors.Is(err, errLoginUnavailable) {
		return nil, apierrors.NewServiceUnavailable(errLoginUnavailable.Error())
	}
	if err != nil || !ok {
		return nil, apierrors.NewUnauthorized("the credentials are no longer valid")
	}
	ctx = request.WithUser(ctx, answer.User)
	attributes, err := filters.GetAuthorizerAttributes(ctx)
	if err != nil {
		return nil, err
	}
	switch decision, _, err := g.authorizer.Authorize(ctx, attributes); {
	case decision == authorizer.DecisionAllow:
		return ctx, nil
	case err != nil:
		return nil, err
	}
	return nil, apierrors.NewForbidden(v1alpha1.GroupVersion.WithResource(attributes.GetResource()).GroupResource(),
		attributes.GetName(), errRevoked)
}
