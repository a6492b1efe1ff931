package operators

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/storage/route"
)

// A user of kube-apiserver can search only the objects that RBAC allows that user to list. In this test, these
// are the objects in the namespace "shop", except for Secrets.
func TestSearchFollowsRBAC(t *testing.T) {
	rbac := authorizer.AuthorizerFunc(func(_ context.Context, a authorizer.Attributes) (authorizer.Decision, string, error) {
		if a.GetVerb() == "list" && a.GetNamespace() == "shop" && a.GetResource() != "secrets" {
			return authorizer.DecisionAllow, "", nil
		}
		return authorizer.DecisionNoOpinion, "", nil
	})
	var seen []string
	s := &versions{cfg: &Config{}, authorizer: &versionAuthorizer{chooser: &planeChooser{planes: route.NewPlanes("/registry")}, kube: rbac}}
	s.cfg.Search = func(_ context.Context, _ *searchpb.FindRequest, visible func([]byte) (bool, error)) (*searchpb.FindResponse, error) {
		for _, key := range []string{"/other/shop/a", "/registry/minions/a", "/registry/pods/bank/a", "/registry/pods/shop/a", "/registry/secrets/shop/a"} {
			ok, err := visible([]byte(key))
			require.NoError(t, err)
			if ok {
				seen = append(seen, key)
			}
		}
		return &searchpb.FindResponse{}, nil
	}
	for namespace, want := range map[string][]string{"": {"/registry/pods/shop/a"}, "shop": {"/registry/pods/shop/a"}, "bank": nil} {
		seen = nil
		ctx := request.WithNamespace(request.WithUser(t.Context(), &user.DefaultInfo{Name: "viewer"}), namespace)
		_, err := s.List(ctx, &internalversion.ListOptions{FieldSelector: fields.OneTermEqualSelector("search", "a")})
		require.NoError(t, err)
		require.Equal(t, want, seen, namespace)
	}
}
