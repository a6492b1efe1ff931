package app

import (
	"log/slog"
	"net/http"
	"net/url"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/app/options"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/member"
)

// A member that is being converted or repaired refuses the same callers as one that serves.
func TestProbesRefuseAsTheGatewayDoes(t *testing.T) {
	listeners, err := listen([]url.URL{
		{Scheme: "http", Host: "127.0.0.1:0"}, {Scheme: "http", Host: "localhost:0"}, {Scheme: "http", Host: "127.0.0.1:0"},
	}, nil)
	require.NoError(t, err)
	env := &Env{
		Config: &options.CompletedConfig{ListenClientHTTPURLs: []url.URL{listeners[1].URL}, HostWhitelist: []string{"member.test"}},
		Logger: slog.New(slog.DiscardHandler), Clock: clock.Real{}, ClientListeners: listeners[:2], MetricsListeners: listeners[2:],
	}
	t.Cleanup(serveProbes(env, prometheus.NewRegistry(), "repair", func() member.RepairStatus { return member.RepairStatus{} }))
	statuses := func(host, origin string) (all []int) {
		for _, l := range listeners {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+l.Addr().String()+"/metrics", http.NoBody)
			require.NoError(t, err)
			req.Host = host
			req.Header.Set("Origin", origin)
			status := 0
			if resp, err := http.DefaultClient.Do(req); err == nil {
				status = resp.StatusCode
				require.NoError(t, resp.Body.Close())
			}
			all = append(all, status)
		}
		return all
	}
	require.Equal(t, []int{0, http.StatusOK, http.StatusOK}, statuses("member.test", ""))
	require.Equal(t, []int{0, http.StatusMisdirectedRequest, http.StatusOK}, statuses("other.test", ""))
	require.Equal(t, []int{0, http.StatusForbidden, http.StatusForbidden}, statuses("member.test", "http://other.test"))
}
