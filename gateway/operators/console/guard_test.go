package console

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/pebbledash/pebbledash/gateway"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/route"
)

// TestRemoteAndCrossSiteRequestsAreRefused checks a store that has no users. Every route of the console must then
// refuse requests from other machines, and from the pages of other web sites.
func TestRemoteAndCrossSiteRequestsAreRefused(t *testing.T) {
	// Leave Source nil, so that the test panics if the console reads anything before it refuses a request.
	pages, err := New(Config{
		API:    http.NotFoundHandler(),
		Caller: func(*http.Request) (gateway.Caller, error) { return gateway.Caller{}, nil },
		Planes: route.NewPlanes("/registry"), Registry: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler), Clock: clock.Real{},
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

// The console prompts for a password only if the credentials are missing or wrong.
func TestFailedLogin(t *testing.T) {
	for cause, want := range map[error]int{
		rpctypes.ErrGRPCUserEmpty:              http.StatusUnauthorized,
		rpctypes.ErrGRPCAuthFailed:             http.StatusUnauthorized,
		rpctypes.ErrGRPCInvalidAuthToken:       http.StatusUnauthorized,
		rpctypes.ErrGRPCAuthOldRevision:        http.StatusUnauthorized,
		rpctypes.ErrGRPCUserNotFound:           http.StatusUnauthorized,
		errors.New("bad certificate"):          http.StatusUnauthorized,
		rpctypes.ErrGRPCNoLeader:               http.StatusServiceUnavailable,
		rpctypes.ErrGRPCTimeout:                http.StatusServiceUnavailable,
		rpctypes.ErrGRPCDeadlineExceeded:       http.StatusServiceUnavailable,
		rpctypes.ErrGRPCRequestTooManyRequests: http.StatusServiceUnavailable,
		rpctypes.ErrGRPCNotSupportedForLearner: http.StatusServiceUnavailable,
	} {
		c := new(console)
		c.Verify = func(*http.Request) error { return nil }
		c.Caller = func(*http.Request) (gateway.Caller, error) {
			// Return a copy of the error, as a gRPC call does.
			return gateway.Caller{}, status.ErrorProto(status.Convert(cause).Proto())
		}
		w := httptest.NewRecorder()
		// The nil handler panics if the request is let in.
		c.guard(nil).ServeHTTP(w, httptest.NewRequest(http.MethodGet, Path, http.NoBody))
		require.Equal(t, want, w.Code, "%v", cause)
		require.Equal(t, want == http.StatusUnauthorized, w.Header().Get("WWW-Authenticate") != "", "%v", cause)
		require.Contains(t, w.Body.String(), failureOf(cause).Text)
	}
}

// A browser holds a script's request for its login dialog, so the script would see a member that does not answer.
func TestScriptIsNotAskedForPassword(t *testing.T) {
	c := new(console)
	c.Verify = func(*http.Request) error { return nil }
	c.Caller = func(*http.Request) (gateway.Caller, error) { return gateway.Caller{}, rpctypes.ErrGRPCAuthFailed }
	r := httptest.NewRequest(http.MethodGet, Path, http.NoBody)
	r.Header.Set("X-Requested-With", "fetch")
	w := httptest.NewRecorder()
	c.guard(nil).ServeHTTP(w, r)
	require.Equal(t, http.StatusUnauthorized, w.Code)
	require.Empty(t, w.Header().Get("WWW-Authenticate"))
}
