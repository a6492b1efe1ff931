package transport

import (
	"bytes"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestHTTP serves pages to net/http's client, with request and response bodies that exceed the flow control
// windows.
func TestHTTP(t *testing.T) {
	left := make(chan error, 1)
	mux := http.NewServeMux()
	mux.HandleFunc("/echo", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Transfer-Encoding", "chunked")
		w.Header().Set("X-Seen", r.Host+r.URL.RawQuery+r.UserAgent())
		w.WriteHeader(http.StatusAccepted)
		_, _ = io.Copy(w, r.Body)
	})
	mux.HandleFunc("/panic", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
	mux.HandleFunc("/endless", func(w http.ResponseWriter, _ *http.Request) {
		var err error
		for err == nil {
			_, err = w.Write(make([]byte, mib))
		}
		left <- err
	})
	srv, _, address := serve(t, Config{HTTP: mux})
	client := &http.Transport{Protocols: new(http.Protocols)}
	client.Protocols.SetUnencryptedHTTP2(true)
	defer client.CloseIdleConnections()
	do := func(method, path string, body []byte) (int, http.Header, []byte) {
		req, err := http.NewRequestWithContext(timeoutContext(t), method, "http://"+address+path, bytes.NewReader(body))
		require.NoError(t, err)
		req.Header.Set("User-Agent", "test")
		resp, err := client.RoundTrip(req)
		if err != nil {
			return 0, nil, []byte(err.Error())
		}
		defer resp.Body.Close()
		got, err := io.ReadAll(io.LimitReader(resp.Body, 8*mib))
		require.NoError(t, err)
		return resp.StatusCode, resp.Header, got
	}
	for _, size := range []int{0, 1, 6 * mib} {
		sent := randomBytes(size)
		code, header, got := do(http.MethodPost, "/echo?a=b", sent)
		require.Equal(t, http.StatusAccepted, code)
		require.Equal(t, address+"a=btest", header.Get("X-Seen"))
		require.Empty(t, header.Get("Transfer-Encoding"))
		require.True(t, bytes.Equal(sent, got))
	}
	code, _, got := do(http.MethodHead, "/none", nil)
	require.Equal(t, http.StatusNotFound, code)
	require.Empty(t, got)
	_, _, got = do(http.MethodGet, "/panic", nil)
	require.Contains(t, string(got), "INTERNAL_ERROR")
	do(http.MethodGet, "/endless", nil)
	require.Error(t, <-left)
	require.Len(t, connsOf(srv), 1)
}

// TestTooManyHTTPRequests checks that an HTTP request beyond maxHTTPRequests is refused, that gRPC calls still pass,
// and that a finished request makes room for another.
func TestTooManyHTTPRequests(t *testing.T) {
	cfg := zeroAnswerConfig(func() {})
	cfg.HTTP = http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	w := newWindowClient(t, cfg)
	get := func() uint32 {
		id := w.stream
		w.stream += 2
		w.send(append(appendFrame(nil, 3, frameHeaders, flagEndHeaders, id), 0x82, 0x86, 0x84)) // GET, http, /
		return id
	}
	first := get()
	for range maxHTTPRequests - 1 {
		get()
	}
	require.Equal(t, map[string]int{"REFUSED_STREAM": 1}, w.awaitEnds(get()))
	w.requireOK(w.startCalls(1, askRead, 1)...)
	w.cancel(first)
	last := get()
	w.waitFor("the request was not served", func() bool { return w.conn.calls[last] != nil })
}

// An unread response is reset at its write deadline. Without a deadline, the client may pause it indefinitely.
func TestWriteDeadline(t *testing.T) {
	cfg := zeroAnswerConfig(func() {})
	started := make(chan struct{})
	failed := make(chan string, 2)
	cfg.HTTP = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		controller := http.NewResponseController(w)
		_ = controller.SetWriteDeadline(now().Add(10 * time.Second))
		if r.Method == http.MethodPost {
			_ = controller.SetWriteDeadline(time.Time{})
		}
		started <- struct{}{}
		if _, err := w.Write(make([]byte, mib)); err != nil {
			failed <- r.Method
		}
	})
	wc := newWindowClient(t, cfg)
	// entries of HPACK's static table
	const (
		get  = 0x82
		post = 0x83
	)
	request := func(method byte) uint32 {
		id := wc.stream
		wc.stream += 2
		wc.send(append(appendFrame(nil, 3, frameHeaders, flagEndHeaders, id), method, 0x86, 0x84)) // http, /
		<-started
		wc.waitFor("the response did not fill its window", func() bool { return !wc.conn.calls[id].readyLocked() })
		return id
	}
	withDeadline := request(get)
	withoutDeadline := request(post)
	wc.advanceSeconds(200)
	require.Equal(t, map[string]int{"INTERNAL_ERROR": 1}, wc.awaitEnds(withDeadline))
	require.Equal(t, http.MethodGet, <-failed)
	require.True(t, holdsUnderLock(wc.conn, func() bool { return wc.conn.calls[withoutDeadline] != nil }))
}
