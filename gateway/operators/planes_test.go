package operators

import (
	"bytes"
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pebbledash/pebbledash/storage/member"
	"github.com/pebbledash/pebbledash/storage/route"
)

// configMapStore stores a config map with the UID "found", below /other.
type configMapStore struct{ Source }

func (configMapStore) Versions(_ context.Context, r *member.VersionsRequest, _ func(*member.VersionsHead) error, emit func(*member.PastVersion) error) error {
	var v member.PastVersion
	if bytes.HasPrefix(r.Key, []byte("/other/")) {
		v.Value = []byte(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"x","uid":"found"}}`)
	}
	return emit(&v)
}

// The member's --etcd-prefix may be that of another cluster than the user's.
func TestControlPlaneOfKubernetesUserIsNotGuessed(t *testing.T) {
	planes := route.NewPlanes("/registry")
	uid := types.UID("unknown")
	planes.Observe([]byte("/registry/" + route.MarkerPath))
	planes.Observe([]byte("/other/" + route.MarkerPath))
	c := &planeChooser{planes: planes, source: configMapStore{}, configMapUID: func(context.Context) (types.UID, error) { return uid, nil }}
	_, err := c.prefixFor(t.Context())
	require.ErrorContains(t, err, "cannot tell which control plane")
	uid = "found"
	prefix, err := c.prefixFor(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, "/other", prefix)
}
