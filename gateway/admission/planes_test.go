package admission

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/storage/route"
)

func TestControlPlaneIsOneFlow(t *testing.T) {
	planes := route.NewPlanes("/*")
	l := newLimiter(t, Config{Planes: planes})
	flow := func(key, address string) uint64 {
		planes.Observe([]byte(key))
		return l.arrivalOf(withPeerAddr(t.Context(), address), l.resourceOf([]byte(key)), put(key)).flow
	}
	require.NotEqual(t, flow("/a/pods/x", "192.0.2.1"), flow("/a/events/x", "192.0.2.1"), "the only control plane")
	require.NotEqual(t, flow("/b/pods/x", "192.0.2.1"), flow("/a/pods/x", "192.0.2.1"))
	require.Equal(t, flow("/a/pods/x", "192.0.2.1"), flow("/a/events/x", "192.0.2.2"))
	require.Equal(t, Leases, l.classify("", put("/later/leases/n/x")).class)
	require.Equal(t, Exempt, l.classify("", get("/later/health")).class)
}
