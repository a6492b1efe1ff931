package backupcmd

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

// The follower's metrics port has the limits of a member's. pkg/entrance tests the limit on connections.
func TestFollowerServerLimits(t *testing.T) {
	server := httptest.NewUnstartedServer(nil)
	server.Config = followerServer(nil, prometheus.NewRegistry())
	require.NotNil(t, server.Config.ConnContext, "entrance.LimitHTTP sets this hook")
	server.Start()
	defer server.Close()
	for headerBytes, want := range map[int]int{60 << 10: http.StatusOK, 80 << 10: http.StatusRequestHeaderFieldsTooLarge} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL+"/livez", http.NoBody)
		require.NoError(t, err)
		req.Header.Set("Padding", strings.Repeat("x", headerBytes))
		resp, err := server.Client().Do(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, want, resp.StatusCode)
	}
}
