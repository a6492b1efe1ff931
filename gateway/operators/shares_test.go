package operators

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/mvcc"
	"github.com/pebbledash/pebbledash/storage/route"
)

// The largest namespace overall must be found even if it is not among the largest for any single resource.
func TestSharesOfAllResources(t *testing.T) {
	source := &storedVersions{}
	add := func(key string, bytes int) {
		source.all = append(source.all, mvcc.Version{Rev: mvcc.Revision{Main: 2}, Key: []byte("/registry/" + key), Value: make([]byte, bytes)})
	}
	for _, resource := range []string{"pods", "secrets", "jobs"} {
		add(resource+"/spread/a", 600)
		for i := range maxShares {
			add(fmt.Sprintf("%s/%s-%d/a", resource, resource, i), 1000)
		}
	}
	routes, err := route.Parse("", "/registry")
	require.NoError(t, err)
	c := &counter{lifetime: t.Context(), source: source, routes: routes, planes: route.NewPlanes("/registry"), clock: clock.NewManual(time.Unix(1, 0))}
	_, err = c.load(t.Context())
	require.NoError(t, err)
	namespaces, _ := (&Server{counter: c}).Shares([]string{"pods", "jobs"})
	require.Len(t, namespaces, maxShares)
	require.Equal(t, "spread", namespaces[0].Name)
	require.EqualValues(t, 2, namespaces[0].Keys, "secrets were not asked for")
}
