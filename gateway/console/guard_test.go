package console

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/pkg/clock"
)

// TestStrangers checks a store that has no users. Every route of the console must then refuse requests from
// other machines, and from the pages of other web sites.
func TestStrangers(t *testing.T) {
	// Leave Source nil, so that the test panics if the console reads anything before it refuses a request.
	pages, err := New(Config{
		API:    http.NotFoundHandler(),
		Caller: func(*http.Request) (gateway.Caller, error) { return gateway.Caller{}, nil },
		Prefix: "/registry", Gatherer: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler), Clock: clock.Real{},
	})
	require.NoError(t, err)
	for name, change := range map[string]func(*http.Request){
		"another machine": func(r *http.Request) { r.RemoteAddr = "192.0.2.7:1234" },
		"a foreign name":  func(r *http.Request) { r.Host = "pages.example.com" },
		"a foreign page":  func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "cross-site") },
		"a frame of a neighbour": func(r *http.Request) {
			r.Header.Set("Sec-Fetch-Site", "same-site")
			r.Header.Set("Sec-Fetch-Mode", "no-cors")
		},
		"a foreign page in an old browser":   func(r *http.Request) { r.Header.Set("Origin", "http://pages.example.com") },
		"a page without an origin":           func(r *http.Request) { r.Header.Set("Origin", "null") },
		"a page of another port of the host": func(r *http.Request) { r.Header.Set("Origin", "http://127.0.0.1:8080") },
	} {
		for _, route := range Routes() {
			r := httptest.NewRequest(http.MethodGet, "http://127.0.0.1:2383"+Path+route, http.NoBody)
			r.RemoteAddr = "127.0.0.1:1234"
			change(r)
			w := httptest.NewRecorder()
			pages.ServeHTTP(w, r)
			require.Equal(t, http.StatusForbidden, w.Code, "%s asks for %q", name, route)
			require.Empty(t, w.Header().Get("Access-Control-Allow-Origin"))
		}
	}

	// Other sites may link to the console, but not show it in a frame.
	r := httptest.NewRequest(http.MethodGet, "http://127.0.0.1:2383"+Path+"console.css", http.NoBody)
	r.RemoteAddr = "127.0.0.1:1234"
	r.Header.Set("Sec-Fetch-Site", "cross-site")
	r.Header.Set("Sec-Fetch-Mode", "navigate")
	w := httptest.NewRecorder()
	pages.ServeHTTP(w, r)
	require.Equal(t, http.StatusOK, w.Code)
	require.Contains(t, w.Header().Get("Content-Security-Policy"), "frame-ancestors 'none'")
}
