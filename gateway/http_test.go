package gateway

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/pebbledash/pebbledash/storage/evaluate"
	"github.com/pebbledash/pebbledash/storage/group"
	"github.com/pebbledash/pebbledash/storage/member"
)

// requestPage requests a page from the handler of the client ports.
func requestPage(s *Server, method, path string) (code int, body string) {
	return requestFromHandler(s.http.Handler, method, path)
}

func requestFromHandler(h http.Handler, method, path string) (code int, body string) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(method, path, http.NoBody))
	b, _ := io.ReadAll(w.Result().Body)
	return w.Code, string(b)
}

// The probes report the store's errors with etcd's texts.
func TestProbesOfStore(t *testing.T) {
	store := newFakeStore()
	s := New(Config{}, store)
	t.Cleanup(s.Close)
	store.read = func(context.Context, evaluate.Op, bool) (evaluate.Result, error) {
		return evaluate.Result{}, group.ErrTimeout
	}
	_, body := requestPage(s, http.MethodGet, "/health")
	require.Contains(t, body, "RANGE ERROR:rpc error: code = Unavailable desc = etcdserver: request timed out")
	store.leader.Store(0)
	_, body = requestPage(s, http.MethodGet, "/health")
	require.Contains(t, body, "RAFT NO LEADER")
	code, _ := requestPage(s, http.MethodGet, "/debug/pprof/")
	require.Equal(t, http.StatusNotFound, code, "profiles must not be served by default")
}

// This test covers the probe states in docs/http.md that are too brief to observe in a real process.
func TestProbesFromStartToStop(t *testing.T) {
	store := newFakeStore()
	serving := make(chan struct{})
	s := New(Config{Serving: serving}, store)
	t.Cleanup(s.Close)
	expect := func(alive, ready bool) {
		t.Helper()
		for path, want := range map[string]bool{
			"/livez": alive, "/healthz": alive, "/health?serializable=true": alive,
			"/readyz": ready, "/readyz?exclude=linearizable_read": ready, "/health": ready,
		} {
			code, body := requestFromHandler(s.Ops(), http.MethodGet, path)
			require.Equal(t, want, code == http.StatusOK, "%s: %s", path, body)
		}
	}
	expect(true, false)
	close(serving)
	expect(true, true)

	store.aliveErr = io.ErrUnexpectedEOF
	store.read = func(context.Context, evaluate.Op, bool) (evaluate.Result, error) {
		return evaluate.Result{}, store.aliveErr
	}
	expect(false, false)
	store.aliveErr = nil

	s.beginStop()
	expect(true, false)
}

func TestMetrics(t *testing.T) {
	store := newFakeStore()
	s, addr := serve(t, Config{ExtensiveMetrics: true}, store)
	kv := pb.NewKVClient(dial(t, addr))
	ctx := testContext(t)
	for range 3 {
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")})
		require.NoError(t, err)
	}
	_, err := kv.Put(ctx, &pb.PutRequest{})
	require.Error(t, err)
	_, err = kv.Txn(ctx, &pb.TxnRequest{})
	require.NoError(t, err)
	stream, err := kv.RangeStream(ctx, &pb.RangeRequest{Key: []byte("k")})
	require.NoError(t, err)
	for err == nil {
		_, err = stream.Recv()
	}
	require.ErrorIs(t, err, io.EOF)

	_, metrics := requestPage(s, http.MethodGet, "/metrics")
	put := `{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}`
	list := `{grpc_method="RangeStream",grpc_service="etcdserverpb.KV",grpc_type="server_stream"}`
	for _, line := range []string{
		"grpc_server_started_total" + put + " 4",
		"grpc_server_msg_received_total" + put + " 4",
		"grpc_server_msg_sent_total" + put + " 4",
		`grpc_server_handled_total{grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 3`,
		`grpc_server_handled_total{grpc_code="InvalidArgument",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1`,
		`grpc_server_handled_total{grpc_code="Unavailable",grpc_method="Watch",grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"} 0`,
		"grpc_server_handling_seconds_count" + put + " 4",
		"grpc_server_started_total" + list + " 1",
		"grpc_server_msg_received_total" + list + " 1",
		"grpc_server_msg_sent_total" + list + " 1",
		`etcd_server_client_requests_total{client_api_version="unknown",type="unary"} 5`,
		`etcd_server_client_requests_total{client_api_version="unknown",type="stream"} 1`,
		`etcd_server_request_duration_seconds_count{success="true",type="Put"} 3`,
		`etcd_server_request_duration_seconds_count{success="false",type="Put"} 1`,
		`etcd_server_request_duration_seconds_count{success="true",type="ReadonlyTxn"} 1`,
		`etcd_network_server_stream_failures_total{API="lease-keepalive",Type="receive"} 0`,
		"pebbledash_gateway_connections 1",
		"pebbledash_gateway_pending_connections 0",
		"pebbledash_gateway_refused_connections_total 0",
	} {
		require.Contains(t, metrics, line+"\n")
	}
	require.NotContains(t, metrics, "etcd_network_client_grpc_received_bytes_total 0\n")
	require.NotContains(t, metrics, "etcd_network_client_grpc_sent_bytes_total 0\n")
	// etcd 3.7.5 exports metrics for 45 methods at startup. It adds 7 lock and election methods when they are
	// first used. Any further methods must belong to Pebbledash's own services.
	all := strings.Count(metrics, "\ngrpc_server_started_total{")
	own := regexp.MustCompile(`\ngrpc_server_started_total\{.*grpc_service="pebbledash`).FindAllString(metrics, -1)
	require.NotEmpty(t, own)
	require.Equal(t, 45+7, all-len(own))
}

// checkedStore has readiness checks of its own.
type checkedStore struct {
	*fakeStore
	failureReason atomic.Pointer[string]
}

func (s *checkedStore) Checks() []member.Check {
	return []member.Check{
		{Name: "group_core", Run: func(context.Context) error { return nil }},
		{Name: "disk", Run: func(context.Context) error {
			if reason := s.failureReason.Load(); reason != nil {
				return errors.New(*reason)
			}
			return nil
		}},
	}
}

// The metrics listeners serve all pages, including the store's own health checks. The client ports serve only
// the pages and health checks that etcd also has.
func TestOps(t *testing.T) {
	store := &checkedStore{fakeStore: newFakeStore()}
	s := New(Config{Profiling: true}, store)
	t.Cleanup(s.Close)
	ops := func(path string) (int, string) { return requestFromHandler(s.Ops(), http.MethodGet, path) }
	const etcds = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n"
	expect := func(path string, code int, body string) {
		t.Helper()
		gotCode, gotBody := ops(path)
		require.Equal(t, code, gotCode, path)
		require.Equal(t, body, gotBody, path)
	}
	expect("/readyz?verbose", http.StatusOK, etcds+"[+]group_core ok\n[+]disk ok\nok\n")
	full := "full"
	store.failureReason.Store(&full)
	expect("/readyz", http.StatusServiceUnavailable, etcds+"[+]group_core ok\n[-]disk failed: full\n\n")
	expect("/readyz?exclude=disk", http.StatusOK, "ok\n")
	expect("/readyz/disk", http.StatusServiceUnavailable, "[-]disk failed: full\n\n")
	expect("/readyz/group_core", http.StatusOK, "ok\n")
	// A restart would not fix a full disk, so the liveness checks still pass.
	expect("/livez?verbose", http.StatusOK, "[+]serializable_read ok\nok\n")
	expect("/healthz?verbose", http.StatusOK, "[+]serializable_read ok\nok\n")
	expect("/readyz/nonsense", http.StatusNotFound, "404 page not found\n")

	code, body := requestPage(s, http.MethodGet, "/readyz?verbose")
	require.Equal(t, http.StatusOK, code)
	require.Equal(t, etcds+"ok\n", body)
	for _, path := range []string{"/healthz", "/readyz/disk", "/flagz"} {
		code, _ := requestPage(s, http.MethodGet, path)
		require.Equal(t, http.StatusNotFound, code, path)
	}
	for _, path := range []string{"/health", "/livez", "/readyz", "/version", "/metrics", "/debug/vars", "/debug/pprof/"} {
		require.Contains(t, s.Ops().Paths(), path)
		code, _ := requestPage(s, http.MethodGet, path)
		require.Equal(t, http.StatusOK, code, path)
	}
}

// A page's panic aborts the response. It is logged, unless the page aborted on purpose.
func TestPanicOfPage(t *testing.T) {
	logged := &lockedBuffer{}
	s := New(Config{Logger: slog.New(slog.NewTextHandler(logged, nil))}, newFakeStore())
	t.Cleanup(s.Close)
	for path, p := range map[string]any{"/broken": "the page failed", "/aborted": http.ErrAbortHandler} {
		page := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(p) })
		s.clientPages.Handle(path, page)
		s.opsPages.Handle(path, page)
		for _, h := range []http.Handler{http.HandlerFunc(s.serveHTTP), s.ops.Handler} {
			require.Panics(t, func() { requestFromHandler(h, http.MethodGet, path+"?secret") })
		}
	}
	require.Equal(t, 2, strings.Count(logged.String(), "the page failed"))
	require.Contains(t, logged.String(), "http_test.go", "the log must include the stack")
	require.NotContains(t, logged.String(), "/aborted")
	require.NotContains(t, logged.String(), "secret")
}
