package operators

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authentication/user"
)

const groupsPath = "/apis/pebbledash.github.io/v1alpha1/raftgroups"

// filtered puts the API's filters before a handler. Each caller belongs to the groups in its Group header.
func filtered(t *testing.T, log *slog.Logger, h http.HandlerFunc) http.Handler {
	t.Helper()
	rt, err := newRouter(t.Context(), nil)
	require.NoError(t, err)
	login := authenticator.RequestFunc(func(r *http.Request) (*authenticator.Response, bool, error) {
		return &authenticator.Response{User: &caller{DefaultInfo: user.DefaultInfo{Name: "ann", Groups: r.Header["Group"]}}}, true, nil
	})
	return withFilters(h, &gate{login, readOnly(nil)}, rt.codecs, log)
}

func send(ctx context.Context, h http.Handler, target string, header http.Header) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, target, http.NoBody)
	if header != nil {
		r.Header = header
	}
	h.ServeHTTP(w, r)
	return w
}

// TestRequestLimits fills all seats with handlers that ignore their deadlines, as the count of a large store does.
func TestRequestLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		h := filtered(t, slog.Default(), func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has("stuck") {
				<-release
			}
		})
		code := func(query string, header http.Header) int { return send(t.Context(), h, groupsPath+query, header).Code }
		watched := make(chan int, 1)
		go func() { watched <- code("?stuck&watch=true", nil) }()
		synctest.Wait()

		for range maxRequests {
			w := send(t.Context(), h, groupsPath+"?stuck", nil)
			require.Equal(t, http.StatusGatewayTimeout, w.Code)
			require.Equal(t, "application/json", w.Header().Get("Content-Type"))
			var status metav1.Status
			require.NoError(t, json.Unmarshal(w.Body.Bytes(), &status))
			require.True(t, apierrors.IsTimeout(apierrors.FromObject(&status)))
		}
		require.Equal(t, http.StatusTooManyRequests, code("", nil), "a handler keeps its seat after the timeout")
		require.Equal(t, http.StatusOK, code("?watch=true", nil))
		require.Equal(t, http.StatusOK, code("", http.Header{"Group": {user.SystemPrivilegedGroup}}))
		require.Empty(t, watched, "a watch has timed out")

		close(release)
		require.Equal(t, http.StatusOK, <-watched)
		synctest.Wait()
		require.Equal(t, http.StatusOK, code("", nil))
	})
}

// TestUnreadResponse checks that a client cannot keep its seat by not reading.
func TestUnreadResponse(t *testing.T) {
	h := filtered(t, slog.Default(), func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 32<<20)) })
	var served sync.WaitGroup
	served.Add(1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer served.Done()
		h.ServeHTTP(w, r)
	}))
	defer server.Close()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL+groupsPath+"?timeout=1s", http.NoBody)
	require.NoError(t, err)
	// On a very slow machine, the connection may be closed before the header is sent.
	if response, err := server.Client().Do(r); err == nil {
		defer func() { _ = response.Body.Close() }()
	}
	served.Wait()
}

func TestImpersonationIsRefused(t *testing.T) {
	h := filtered(t, slog.Default(), func(http.ResponseWriter, *http.Request) {})
	require.Equal(t, http.StatusOK, send(t.Context(), h, groupsPath, nil).Code)
	require.Equal(t, http.StatusForbidden, send(t.Context(), h, groupsPath, http.Header{"Impersonate-User": {"bob"}}).Code)
}

func TestPanicIsLogged(t *testing.T) {
	var log bytes.Buffer
	h := filtered(t, slog.New(slog.NewTextHandler(&log, nil)), func(http.ResponseWriter, *http.Request) { panic("a bug") })
	w := send(t.Context(), h, groupsPath, nil)
	require.Equal(t, http.StatusInternalServerError, w.Code)
	require.Contains(t, log.String(), "a bug")
	require.NotContains(t, w.Body.String(), "a bug")
}
