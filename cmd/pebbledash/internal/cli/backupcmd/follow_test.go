package backupcmd

import (
	"log/slog"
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
	server.Config = followerServer(nil, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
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

func TestFollowerServerRefusesWebPages(t *testing.T) {
	server := httptest.NewUnstartedServer(nil)
	server.Config = followerServer(nil, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
	server.Start()
	defer server.Close()
	for _, tc := range []struct {
		host, header, value string
		want                int
	}{
		{"follower.example", "User-Agent", "Prometheus/3.0.0", http.StatusOK},
		{"127.0.0.1", "User-Agent", "Mozilla/5.0", http.StatusOK},
		{"page.example", "User-Agent", "Mozilla/5.0", http.StatusMisdirectedRequest},
		{"127.0.0.1", "Origin", "http://page.example", http.StatusForbidden},
	} {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL+"/metrics", http.NoBody)
		require.NoError(t, err)
		req.Host = tc.host
		req.Header.Set(tc.header, tc.value)
		resp, err := server.Client().Do(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, tc.want, resp.StatusCode, "%+v", tc)
	}
}
