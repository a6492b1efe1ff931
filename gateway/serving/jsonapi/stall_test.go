package jsonapi

import (
	"bytes"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"
)

// A client that reads a long response gets all of it. A client that stops reading is disconnected.
func TestLongResponses(t *testing.T) {
	line := append(bytes.Repeat([]byte("x"), 64<<20), '\n') // too large for the socket buffers
	for name, get := range map[string]func(t *testing.T, addr string) io.Reader{
		"HTTP": func(t *testing.T, addr string) io.Reader {
			t.Helper()
			resp, err := http.Get("http://" + addr)
			require.NoError(t, err)
			t.Cleanup(func() { _ = resp.Body.Close() })
			return resp.Body
		},
		"WebSocket": func(t *testing.T, addr string) io.Reader {
			t.Helper()
			conn, _, err := websocket.DefaultDialer.DialContext(t.Context(), "ws://"+addr, nil)
			require.NoError(t, err)
			t.Cleanup(func() { _ = conn.Close() })
			_, message, err := conn.NextReader()
			require.NoError(t, err)
			return message
		},
	} {
		t.Run(name, func(t *testing.T) {
			written := make(chan error, 1)
			serve := func(timeout time.Duration) string {
				h := New(t.Context(), Config{StallTimeout: timeout, Logger: slog.New(slog.DiscardHandler)})
				server := httptest.NewServer(h.webSockets(100, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					_, err := w.Write(line)
					written <- err
				})))
				t.Cleanup(server.Close)
				return server.Listener.Addr().String()
			}
			got, err := io.ReadAll(get(t, serve(time.Hour)))
			require.NoError(t, err)
			require.Len(t, bytes.TrimSpace(got), len(line)-1)
			require.NoError(t, <-written)

			get(t, serve(2*time.Second))
			require.True(t, os.IsTimeout(<-written))
		})
	}
}

// Short messages have no deadline. But a client that does not read them is disconnected if the memory is wanted.
func TestBlockedStreamEndsWhenMemoryIsWanted(t *testing.T) {
	for name, open := range map[string]func(addr string) (io.Closer, error){
		"HTTP": func(addr string) (io.Closer, error) {
			conn, err := net.Dial("tcp", addr)
			if err == nil {
				_, err = io.WriteString(conn, "GET /v3/watch HTTP/1.1\r\nHost: member\r\n\r\n")
			}
			return conn, err
		},
		"WebSocket": func(addr string) (io.Closer, error) {
			conn, _, err := websocket.DefaultDialer.DialContext(t.Context(), "ws://"+addr+"/v3/watch", nil)
			return conn, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			var checks atomic.Int64
			isWanted := func(time.Duration) bool { return checks.Add(1) > 2 }
			h := New(t.Context(), Config{Logger: slog.New(slog.DiscardHandler), IsMemoryWanted: isWanted})
			written := make(chan error, 1)
			server := httptest.NewServer(h.webSockets(100, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				var err error
				for line := append(bytes.Repeat([]byte("x"), 1000), '\n'); err == nil; {
					if _, err = w.Write(line); err == nil {
						err = http.NewResponseController(w).Flush()
					}
				}
				written <- err
			})))
			defer server.Close()
			conn, err := open(server.Listener.Addr().String())
			require.NoError(t, err)
			defer conn.Close()
			require.True(t, os.IsTimeout(<-written))
			require.Greater(t, checks.Load(), int64(2), "the write has failed before the memory was wanted")
		})
	}
}
