package operators

import (
	"context"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/authorization/authorizer"

	"github.com/pebbledash/pebbledash/storage/route"
)

func TestReviewsAreBounded(t *testing.T) {
	reviews := 0
	deny := authorizer.AuthorizerFunc(func(context.Context, authorizer.Attributes) (authorizer.Decision, string, error) {
		reviews++
		return authorizer.DecisionNoOpinion, "", nil
	})
	u := &kubeUser{versionAuthorizer: &versionAuthorizer{chooser: &planeChooser{planes: route.NewPlanes("/registry")}, kube: deny}, decisions: map[review]bool{}}
	var err error
	for i := 0; i < 2*maxReviews && err == nil; i++ {
		_, err = u.mayReadAny(t.Context(), objectRef{path: "secrets", namespace: strconv.Itoa(i)})
	}
	require.True(t, apierrors.IsBadRequest(err), err)
	require.Equal(t, maxReviews, reviews)
}
