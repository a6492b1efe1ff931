package operators

import (
	"errors"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apiserver/pkg/endpoints/handlers/responsewriters"
)

// The store wraps the errors that its callbacks return. The client must still get the HTTP status of the
// original error, not 500.
func TestWrappedStatus(t *testing.T) {
	err := asStatus(errors.Join(apierrors.NewForbidden(allResources, "", errRevoked)))
	require.EqualValues(t, http.StatusForbidden, responsewriters.ErrorToAPIStatus(err).Code)
}

// A key with an empty segment in its resource names no object, so a list of versions must skip it.
func TestKeysWithEmptySegmentAreSkipped(t *testing.T) {
	p := &page{versions: &versions{cfg: &Config{}}, query: &query{prefix: "/registry"}, user: reader{mayRead: func([]byte) (bool, error) { return true, nil }}}
	for key, want := range map[string]bool{"/registry/pods/shop/a": true, "/registry//a": false, "/registry/example.com//a": false} {
		got, err := p.visible([]byte(key))
		require.NoError(t, err)
		require.Equal(t, want, got, key)
	}
}
