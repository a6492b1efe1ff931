package admission

import (
	"context"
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

func TestTenantIsOneFlowWithAnyKey(t *testing.T) {
	planes := route.NewPlanes("/*")
	planes.Observe([]byte("/a/x"))
	planes.Observe([]byte("/b/x"))
	var caller string
	l := newLimiter(t, Config{Planes: planes, TenantOf: func(context.Context) (string, bool) { return caller, caller != "root" }})
	flow := func(user, key string) uint64 {
		caller = user
		return l.arrivalOf(t.Context(), l.resourceOf([]byte(key)), put(key)).flow
	}
	require.Equal(t, flow("a", "/a/pods/x"), flow("a", "/b/pods/x"))
	require.NotEqual(t, flow("b", "/b/pods/x"), flow("a", "/b/pods/x"))
	require.NotEqual(t, flow("root", "/a/pods/x"), flow("root", "/b/pods/x"))
}
