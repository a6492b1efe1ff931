package gateway

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pebbledash/pebbledash/gateway/internal/service/locksvc"
	"github.com/pebbledash/pebbledash/storage/evaluate"
)

// postJSON posts body to url, and returns the status code and the body of the response.
func postJSON(t *testing.T, url string, body io.Reader) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(testContext(t), http.MethodPost, url, body)
	require.NoError(t, err)
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(answer)
}

// openWebSocket opens a WebSocket with a read deadline.
func openWebSocket(t *testing.T, url string, header http.Header) *websocket.Conn {
	t.Helper()
	ctx := testContext(t)
	conn, _, err := websocket.DefaultDialer.DialContext(ctx, url, header)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	end, _ := ctx.Deadline()
	require.NoError(t, conn.SetReadDeadline(end))
	return conn
}

func TestJSONCallsCountInGRPCMetrics(t *testing.T) {
	s, addr := serve(t, Config{}, newFakeStore())
	require.NoError(t, put(t, addr))
	code, body := postJSON(t, "http://"+addr+"/v3/kv/put", strings.NewReader(`{"key":"aw=="}`))
	require.Equal(t, http.StatusOK, code, body)
	var r pb.PutResponse
	require.NoError(t, protojson.Unmarshal([]byte(body), &r))
	requireHeader(t, r.Header)
	require.InDelta(t, 2, sumOfMetric(t, s.cfg.Gatherer, "grpc_server_started_total", "Put"), 0)
}

func TestJSONAfterClose(t *testing.T) {
	s := New(Config{}, newFakeStore())
	s.Close()
	code, _ := requestPage(s, http.MethodPost, "/v3/kv/put")
	require.Equal(t, http.StatusServiceUnavailable, code)
	_, err := (&locksvc.LockServer{Client: locksvc.NewClient(s.lifetime, s.loopback.Trusted())}).Unlock(t.Context(), nil)
	require.ErrorContains(t, err, "server stopped")
}

// TestJSONHasTheClientsAddress checks that admission control sees a JSON client's real address, not the address
// that the client claims in X-Forwarded-For.
func TestJSONHasTheClientsAddress(t *testing.T) {
	store := newFakeStore()
	came := make(chan string, 1)
	store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		p, _ := peer.FromContext(ctx)
		came <- p.Addr.String()
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, addr := serve(t, Config{}, store)
	req, err := http.NewRequestWithContext(testContext(t), http.MethodPost, "http://"+addr+"/v3/kv/put", strings.NewReader(`{"key":"aw=="}`))
	require.NoError(t, err)
	req.Header = http.Header{"X-Forwarded-For": {"192.0.2.1"}, "Grpc-Metadata-X-Forwarded-For": {"192.0.2.2"}}
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	_ = resp.Body.Close()
	require.Equal(t, "127.0.0.1", <-came)
}

// The size limit applies to each message, not to the whole body, because a watch client may keep sending
// requests over one WebSocket forever.
func TestJSONMessageSizeLimit(t *testing.T) {
	addr := serveWatch(t, Config{MaxRequestBytes: 1000}).addr
	limit := 2 * (1000 + recvOverhead)
	padded := func(n int) string {
		body := `{"key":"aw==","range_end":"` + strings.Repeat("!", n)
		return body
	}
	code, body := postJSON(t, "http://"+addr+"/v3/kv/range", strings.NewReader(padded(limit)))
	require.Equal(t, http.StatusBadRequest, code)
	require.Contains(t, body, "etcdserver: request is too large")
	// A short JSON message succeeds even if a lot of whitespace follows it. The server just stops reading at the limit.
	code, _ = postJSON(t, "http://"+addr+"/v3/kv/range", strings.NewReader(`{"key":"aw=="}`+strings.Repeat(" ", 2*limit)))
	require.Equal(t, http.StatusOK, code)

	conn := openWebSocket(t, "ws://"+addr+"/v3/watch", nil)
	create := `{"create_request":{"key":"aw=="}` + strings.Repeat(" ", limit/2) + `}`
	for range 4 { // Each message is within the limit, but together they exceed it.
		require.NoError(t, conn.WriteMessage(websocket.TextMessage, []byte(create)))
		_, answer, err := conn.ReadMessage()
		require.NoError(t, err)
		require.Contains(t, string(answer), "created")
	}
	// The server may close the connection before the write ends.
	if conn.WriteMessage(websocket.TextMessage, []byte(strings.Replace(create, " ", strings.Repeat(" ", limit), 1))) == nil {
		_, answer, err := conn.ReadMessage()
		require.Error(t, err, "%s", answer)
	}
}

func TestWebSocketsAreForAllowedOrigins(t *testing.T) {
	_, addr := serve(t, Config{CORSOrigins: []string{"http://example.com:80"}}, newFakeStore())
	open := func(origin string) error {
		conn, resp, err := websocket.DefaultDialer.DialContext(testContext(t), "ws://"+addr+"/v3/watch", http.Header{"Origin": {origin}})
		if err == nil {
			_ = conn.Close()
		} else {
			require.Equal(t, http.StatusForbidden, resp.StatusCode)
		}
		return err
	}
	require.NoError(t, open("http://example.com:80"))
	require.NoError(t, open("http://example.com"), "browsers omit the default port")
	require.NoError(t, open("http://"+addr), "the server's own origin")
	require.ErrorIs(t, open("http://example.net:80"), websocket.ErrBadHandshake)
}

// A browser sends a cross-origin form without a preflight request, so the server itself must refuse it.
func TestCrossOriginFormIsRefused(t *testing.T) {
	store := newFakeStore()
	var puts atomic.Int64
	store.do = func(context.Context, evaluate.Op) (evaluate.Result, error) {
		puts.Add(1)
		return evaluate.Result{Revision: fakeRevision}, nil
	}
	_, addr := serve(t, Config{CORSOrigins: []string{"https://example.com:443", "http://example.com:8080"}}, store)
	for _, c := range []struct {
		header http.Header
		code   int
	}{
		{nil, http.StatusOK}, // The client is not a browser.
		{http.Header{"Origin": {"https://example.com"}}, http.StatusOK},
		{http.Header{"Origin": {"https://example.com"}, "Sec-Fetch-Site": {"cross-site"}}, http.StatusOK},
		{http.Header{"Origin": {"http://example.com:8080"}}, http.StatusOK},
		{http.Header{"Origin": {"http://" + addr}}, http.StatusOK},
		{http.Header{"Origin": {"http://example.com"}}, http.StatusForbidden},
		{http.Header{"Origin": {"https://example.com:8080"}}, http.StatusForbidden},
		{http.Header{"Origin": {"null"}}, http.StatusForbidden},
		{http.Header{"Sec-Fetch-Site": {"cross-site"}}, http.StatusForbidden},
	} {
		before := puts.Load()
		req, err := http.NewRequestWithContext(testContext(t), http.MethodPost, "http://"+addr+"/v3/kv/put", strings.NewReader(`{"key":"aw=="}`))
		require.NoError(t, err)
		if c.header != nil {
			req.Header = c.header
		}
		req.Header.Set("Content-Type", "text/plain")
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		_ = resp.Body.Close()
		require.Equal(t, c.code, resp.StatusCode, "%v", c.header)
		require.Equal(t, c.code == http.StatusOK, puts.Load() > before, "%v", c.header)
	}
}

// JSON requests that would never finish are ended when the server stops.
func TestStopEndsJSON(t *testing.T) {
	w := serveWatch(t, Config{})
	waiting := make(chan struct{}, 1)
	w.store.do = func(ctx context.Context, _ evaluate.Op) (evaluate.Result, error) {
		waiting <- struct{}{}
		<-ctx.Done()
		return evaluate.Result{}, ctx.Err()
	}
	ws := openWebSocket(t, "ws://"+w.addr+"/v3/watch", nil)
	require.NoError(t, ws.WriteMessage(websocket.TextMessage, []byte(`{"create_request":{"key":"aw=="}}`)))
	_, created, err := ws.ReadMessage()
	require.NoError(t, err)
	require.Contains(t, string(created), "created")
	patience := testContext(t)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		<-waiting
		w.server.Stop(patience)
	}()
	_, body := postJSON(t, "http://"+w.addr+"/v3/lock/unlock", strings.NewReader(`{"key":"aw=="}`))
	require.Contains(t, body, "server stopped")
	<-stopped
	for err = nil; err == nil; { // An error message may come first.
		_, _, err = ws.ReadMessage()
	}
}

// A watch ignores a malformed request, as in etcd. The watch must still end when its client leaves.
func TestMalformedJSONWatchEnds(t *testing.T) {
	for name, send := range map[string]func(t *testing.T, addr string) io.Closer{
		"WebSocket": func(t *testing.T, addr string) io.Closer {
			t.Helper()
			conn := openWebSocket(t, "ws://"+addr+"/v3/watch", nil)
			for _, message := range []string{"x", "{}"} {
				require.NoError(t, conn.WriteMessage(websocket.TextMessage, []byte(message)))
			}
			return conn
		},
		"HTTP": func(t *testing.T, addr string) io.Closer {
			t.Helper()
			conn, err := net.Dial("tcp", addr)
			require.NoError(t, err)
			_, err = fmt.Fprintf(conn, "POST /v3/watch HTTP/1.1\r\nHost: %s\r\nContent-Length: 2000\r\n\r\n%s", addr, strings.Repeat("x", 2000))
			require.NoError(t, err)
			return conn
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := serveWatch(t, Config{})
			conn := send(t, w.addr)
			started := func() float64 { return sumOfMetric(t, w.server.cfg.Gatherer, "grpc_server_started_total", "Watch") }
			require.Eventually(t, func() bool { return started() == 2 }, time.Minute, time.Millisecond,
				"the watch does not start beside that of serveWatch")
			open := w.server.mux.Connections().NumOpen()
			require.NoError(t, conn.Close())
			require.Eventually(t, func() bool { return w.server.mux.Connections().NumOpen() < open }, time.Minute, time.Millisecond)
		})
	}
}

// Over a WebSocket, a unary call starts as soon as the first message arrives.
func TestUnaryCallOverWebSocket(t *testing.T) {
	_, addr := serve(t, Config{}, newFakeStore())
	conn := openWebSocket(t, "ws://"+addr+"/v3/kv/range", nil)
	require.NoError(t, conn.WriteMessage(websocket.TextMessage, []byte(`{"key":"aw=="}`)))
	_, answer, err := conn.ReadMessage()
	require.NoError(t, err)
	var r pb.RangeResponse
	require.NoError(t, protojson.Unmarshal(answer, &r))
	requireHeader(t, r.Header)
}

// A request for an unknown path is refused without waiting for the body that it has announced.
func TestJSONRefusesBeforeTheBody(t *testing.T) {
	_, addr := serve(t, Config{}, newFakeStore())
	conn, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	defer conn.Close()
	end, _ := testContext(t).Deadline()
	require.NoError(t, conn.SetDeadline(end))
	_, err = fmt.Fprintf(conn, "POST /v3/nothing HTTP/1.1\r\nHost: %s\r\nContent-Type: application/json\r\n"+
		"Content-Length: 9\r\nExpect: 100-continue\r\n\r\n", addr)
	require.NoError(t, err)
	line, err := bufio.NewReader(conn).ReadString('\n')
	require.NoError(t, err)
	require.Contains(t, line, "404")
}
