package historycmd

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/route"
)

// TestKeyOf checks that keyOf accepts both kubectl's resource names and the names that the "history changes"
// command prints.
func TestKeyOf(t *testing.T) {
	prefix, err := route.ParsePrefix("/registry")
	require.NoError(t, err)
	for object, want := range map[string]string{
		"deployments/shop/web": "deployments/shop/web", "deploy/shop/web": "deployments/shop/web", "deployments.apps/shop/web": "deployments/shop/web",
		"services/specs/shop/s": "services/specs/shop/s", "svc/shop/s": "services/specs/shop/s", "services/shop/s": "services/specs/shop/s",
		"services/endpoints/shop/s": "services/endpoints/shop/s", "endpoints/shop/s": "services/endpoints/shop/s", "ingress/shop/i": "ingress/shop/i",
		"example.com/widgets/shop/w": "example.com/widgets/shop/w", "apps.example.com/widgets/shop/w": "apps.example.com/widgets/shop/w",
	} {
		require.Equal(t, "/registry/"+want, keyOf(prefix, object), object)
	}
}
