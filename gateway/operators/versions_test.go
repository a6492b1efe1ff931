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
