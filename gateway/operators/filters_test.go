package operators

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/test/bufconn"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/authentication/authenticator"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/endpoints/request"

	"github.com/pebbledash/pebbledash/gateway/internal/turn"
	"github.com/pebbledash/pebbledash/pkg/clock"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/revline"
	"github.com/pebbledash/pebbledash/storage/route"
)

const groupsPath = "/apis/pebbledash.github.io/v1alpha1/raftgroups"

// newFilteredHandler puts the API's filters before a handler. Each caller belongs to the groups in its Group header.
func newFilteredHandler(t *testing.T, log *slog.Logger, h http.HandlerFunc) http.Handler {
	t.Helper()
	return newQueuedHandler(t, &Config{ValueTurns: oneTurn(nil), Logger: log}, h)
}

func oneTurn(readIndex func(context.Context) (int64, error)) *turn.Queue {
	return turn.NewQueue(turn.Config{Turns: 1, MaxUnsentBytes: maxUnsentBytes, ReadIndex: readIndex})
}

// newQueuedHandler is like newFilteredHandler, but uses the queues of cfg.
func newQueuedHandler(t *testing.T, cfg *Config, h http.HandlerFunc) http.Handler {
	t.Helper()
	rt, err := newRouter(t.Context(), nil)
	require.NoError(t, err)
	login := authenticator.RequestFunc(func(r *http.Request) (*authenticator.Response, bool, error) {
		return &authenticator.Response{User: &caller{DefaultInfo: user.DefaultInfo{Name: "ann", Groups: r.Header["Group"]}}}, true, nil
	})
	return withFilters(h, &gate{login, readOnly(nil)}, cfg, rt.codecs)
}

func send(ctx context.Context, h http.Handler, target string, header http.Header) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	r := httptest.NewRequestWithContext(ctx, http.MethodGet, target, http.NoBody)
	if header != nil {
		r.Header = header
	}
	h.ServeHTTP(w, r)
	return w
}

const versionsPath = "/apis/pebbledash.github.io/v1alpha1/objectversions"

func TestVersionsWaitForLeaderWithoutTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		elections := make(chan error)
		turns := oneTurn(func(context.Context) (int64, error) { return 7, <-elections })
		h := newQueuedHandler(t, &Config{ValueTurns: turns, Logger: slog.Default()}, func(_ http.ResponseWriter, r *http.Request) {
			if revline.ReadIndexOf(r.Context()) != 7 {
				t.Error("the handler lacks the read index")
			}
		})
		codes := make(chan int)
		for failure, want := range map[error]int{nil: http.StatusOK, group.ErrTimeout: http.StatusInternalServerError} {
			go func() { codes <- send(t.Context(), h, versionsPath, nil).Code }()
			synctest.Wait()
			_, done, err := turns.Take(t.Context())
			require.NoError(t, err)
			done()
			elections <- failure
			require.Equal(t, want, <-codes)
		}
	})
}

func TestSearchTakesNoValueTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := &Config{ValueTurns: oneTurn(nil), SearchTurns: oneTurn(nil), Logger: slog.Default()}
		h := newQueuedHandler(t, cfg, func(http.ResponseWriter, *http.Request) {})
		_, done, err := cfg.ValueTurns.Take(t.Context())
		require.NoError(t, err)
		defer done()
		for rest, want := range map[string]int{
			"?fieldSelector=search=a":          http.StatusOK,
			"?fieldSelector=resource=search":   http.StatusGatewayTimeout,
			"?fieldSelector=search":            http.StatusGatewayTimeout,
			"/pods:a:2?fieldSelector=search=a": http.StatusGatewayTimeout,
		} {
			require.Equal(t, want, send(t.Context(), h, versionsPath+rest, nil).Code, rest)
		}
	})
}

// TestRequestLimits fills all seats with handlers that ignore their deadlines, as the count of a large store does.
func TestRequestLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		h := newFilteredHandler(t, slog.Default(), func(_ http.ResponseWriter, r *http.Request) {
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
		require.Equal(t, http.StatusGatewayTimeout, code("", nil), "a handler keeps its seat after the timeout")
		require.Equal(t, http.StatusOK, code("?watch=true", nil))
		require.Equal(t, http.StatusOK, code("", http.Header{"Group": {user.SystemPrivilegedGroup}}))
		require.Empty(t, watched, "a watch has timed out")

		close(release)
		require.Equal(t, http.StatusOK, <-watched)
		synctest.Wait()
		require.Equal(t, http.StatusOK, code("", nil))
	})
}

// A crowd that asks for versions is served in turns, and does not hold up other requests.
func TestVersionsWaitForTheirTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const versionsPath = "/apis/pebbledash.github.io/v1alpha1/namespaces/shop/objectversions"
		codes := make(chan int, 3*maxRequests)
		running := make(chan struct{}, cap(codes))
		release := make(chan struct{})
		h := newFilteredHandler(t, slog.Default(), func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.Path == versionsPath {
				running <- struct{}{}
				<-release
			}
		})
		for range cap(codes) {
			go func() {
				codes <- send(t.Context(), h, versionsPath, http.Header{"Group": {user.SystemPrivilegedGroup}}).Code
			}()
		}
		synctest.Wait()
		require.Len(t, running, 1)
		require.Equal(t, http.StatusOK, send(t.Context(), h, groupsPath, nil).Code)
		close(release)
		for range cap(codes) {
			require.Equal(t, http.StatusOK, <-codes)
		}
	})
}

func TestWatchesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newFilteredHandler(t, slog.Default(), func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		for range maxWatches {
			go send(t.Context(), h, groupsPath+"?watch=true", nil)
		}
		synctest.Wait()
		require.Equal(t, http.StatusTooManyRequests, send(t.Context(), h, groupsPath+"?watch=true", nil).Code)
	})
}

// TestStalledClient checks that a client cannot keep its seat by not reading, or by not sending the body that it
// announced.
func TestStalledClient(t *testing.T) {
	for _, bodyBytes := range []int{0, 1} {
		synctest.Test(t, func(t *testing.T) {
			h := newFilteredHandler(t, slog.Default(), func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 1<<20)) })
			took := make(chan time.Duration, 1)
			server := &http.Server{ReadHeaderTimeout: headerTimeout, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				began := clock.Real{}.Now()
				h.ServeHTTP(w, r)
				took <- time.Since(began)
			})}
			// net/http lingers before it closes a connection with an unread body, and the bubble has to outlast that.
			closed := make(chan struct{})
			server.ConnState = func(_ net.Conn, state http.ConnState) {
				if state == http.StateClosed {
					close(closed)
				}
			}
			listener := bufconn.Listen(1 << 10)
			go func() { _ = server.Serve(listener) }()
			defer func() { _ = server.Close() }()
			conn, err := listener.DialContext(t.Context())
			require.NoError(t, err)
			_, err = fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n", groupsPath, bodyBytes)
			require.NoError(t, err)
			require.Equal(t, requestTimeout+writeGrace, <-took) // The time in a synctest bubble is exact.
			<-closed
		})
	}
}

// TestWatchHasTimestamp checks for the timestamp, because k8s.io/apiserver warns at each watch that lacks it.
func TestWatchHasTimestamp(t *testing.T) {
	var ok bool
	h := newFilteredHandler(t, slog.Default(), func(_ http.ResponseWriter, r *http.Request) { _, ok = request.ReceivedTimestampFrom(r.Context()) })
	send(t.Context(), h, groupsPath+"?watch=true", nil)
	require.True(t, ok)
}

func TestImpersonationIsRefused(t *testing.T) {
	h := newFilteredHandler(t, slog.Default(), func(http.ResponseWriter, *http.Request) {})
	require.Equal(t, http.StatusOK, send(t.Context(), h, groupsPath, nil).Code)
	require.Equal(t, http.StatusForbidden, send(t.Context(), h, groupsPath, http.Header{"Impersonate-User": {"bob"}}).Code)
}

// A panic during a watch must break the connection. An error text would reach the client as a malformed event.
func TestPanicAbortsWatch(t *testing.T) {
	const event = "the first event"
	logger := slog.New(slog.DiscardHandler)
	server := httptest.NewServer(withRecovery(newFilteredHandler(t, logger, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(event))
		w.(http.Flusher).Flush()
		panic("a bug")
	}), logger))
	defer server.Close()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL+groupsPath+"?watch=true", http.NoBody)
	require.NoError(t, err)
	resp, err := server.Client().Do(r)
	require.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	require.Equal(t, event, string(body))
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}

// TestPanicIsLogged panics in the middle of a response, and during a login.
func TestPanicIsLogged(t *testing.T) {
	var log bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&log, nil))
	check := func(w *httptest.ResponseRecorder) {
		t.Helper()
		require.Equal(t, http.StatusInternalServerError, w.Code)
		require.Equal(t, 1, strings.Count(log.String(), "level=ERROR"))
		require.Contains(t, log.String(), "a bug")
		require.NotContains(t, w.Body.String(), "a bug")
		log.Reset()
	}
	h := newFilteredHandler(t, logger, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"items":[`))
		panic("a bug")
	})
	check(send(t.Context(), withRecovery(h, logger), groupsPath, nil))

	s, err := New(Config{Verify: func(*http.Request) error { panic("a bug") }, Planes: route.NewPlanes("/registry"), Logger: logger, Clock: clock.Real{}})
	require.NoError(t, err)
	defer s.Stop(t.Context())
	check(send(t.Context(), s.API(), groupsPath, http.Header{"Authorization": {"Basic YTpi"}}))
}
